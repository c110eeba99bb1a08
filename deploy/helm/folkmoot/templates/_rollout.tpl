{{/*
What applying these values would do to the running servers, as YAML. Lists hold pod names.

  kept         the pods that exist before and after, in the order of a rollout
  up           those of them that serve
  restarted    those of them that the rollout would restart
  abandoned    the pods that are dropped but may still be voters
  quorum       how many must be up
  paused       the StatefulSet restarts no pod by itself
  restartsAll  there is no quorum, so a rollout would wait forever for its first pod
*/}}
{{- define "folkmoot.rollout" -}}
{{- $name := include "folkmoot.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $replicas := include "folkmoot.replicas" . | int }}
{{- $paused := eq (dig "spec" "updateStrategy" "type" "" $set) "OnDelete" }}
{{- $partition := dig "spec" "updateStrategy" "rollingUpdate" "partition" 0 $set | int }}
{{- $kept := list }}
{{- $ready := list }}
{{- $starting := list }}
{{- $restarted := list }}
{{- $abandoned := list }}
{{- range $ordinal := dig "spec" "replicas" $replicas $set | int | until | reverse }}
  {{- $id := print $name "-" $ordinal }}
  {{- $pod := lookup "v1" "Pod" $namespace $id }}
  {{- $status := dict }}
  {{- range ($pod.status).containerStatuses }}{{ if eq .name "folkmoot" }}{{ $status = . }}{{ end }}{{ end }}
  {{- if ge $ordinal $replicas }}
    {{- /* A removed member exits with 73, and a pod without a volume never joined. */}}
    {{- $exit := ($status.state).terminated | default ($status.lastState).terminated | default dict }}
    {{- $claim := lookup "v1" "PersistentVolumeClaim" $namespace (print "data-" $id) }}
    {{- if and ($claim.spec).volumeName (ne (int $exit.exitCode) 73) }}{{ $abandoned = append $abandoned $id }}{{ end }}
  {{- else }}
    {{- $kept = append $kept $id }}
    {{- if and $pod (not ($pod.metadata).deletionTimestamp) }}
      {{- if include "folkmoot.isReady" $pod }}
        {{- $ready = append $ready $id }}
      {{- else if include "folkmoot.awaitsProbe" (list $pod $status) }}
        {{- $starting = append $starting $id }}
      {{- end }}
      {{- if and (not $paused) (ge $ordinal $partition) (include "folkmoot.isOutdated" (list $ $set $pod)) }}
        {{- $restarted = append $restarted $id }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $quorum := div (add (len $kept) (len $abandoned)) 2 | add1 }}
{{- /* Servers that started together serve before they count as ready. */}}
{{- $up := $ready }}
{{- if and (lt (len $ready) $quorum) (lookup "v1" "ConfigMap" $namespace $name) }}{{ $up = concat $ready $starting | default list }}{{ end }}
{{- $keepsVolumes := eq (dig "spec" "persistentVolumeClaimRetentionPolicy" "whenDeleted" "" $set) "Retain" }}
{{- $restartsAll := and $keepsVolumes (gt (len $kept) 1) (empty $ready) (lt (len $up) $quorum) (not (empty $restarted)) }}
{{- dict "kept" $kept "up" $up "restarted" $restarted "abandoned" $abandoned "quorum" $quorum "paused" $paused "restartsAll" $restartsAll | toYaml }}
{{- end }}

{{/* Takes (list POD CONTAINER_STATUS). Empty unless the server runs and its readiness is not yet known. */}}
{{- define "folkmoot.awaitsProbe" -}}
{{- $status := last . }}
{{- if and $status.started ($status.state).running }}
{{- $delay := include "folkmoot.serverOf" (first .) | fromYaml | dig "readinessProbe" "initialDelaySeconds" 0 }}
{{- $age := toDate "2006-01-02T15:04:05Z07:00" $status.state.running.startedAt | unixEpoch | sub (unixEpoch now) }}
{{- if lt $age (add $delay 15) }}true{{ end }}
{{- end }}
{{- end }}

{{/*
Takes (list $ STATEFULSET POD). Empty if the pod already matches these values. The checksum does not
see changes made outside Helm, so this also looks for `kubectl set image` and `kubectl rollout restart`.
*/}}
{{- define "folkmoot.isOutdated" -}}
{{- $pod := last . }}
{{- $has := ($pod.metadata).annotations | default dict }}
{{- $template := index . 1 | dig "spec" "template" dict }}
{{- $wants := ($template.metadata).annotations | default dict }}
{{- $checksum := include "folkmoot.checksum" (first .) }}
{{- $image := (include "folkmoot.container" (first .) | fromYaml).image }}
{{- $restart := "kubectl.kubernetes.io/restartedAt" }}
{{- if or (ne (get $has "checksum/folkmoot") $checksum) (ne (get $has $restart) (get $wants $restart)) }}true
{{- else if not (has $image (list (include "folkmoot.serverOf" $pod | fromYaml).image (include "folkmoot.serverOf" $template | fromYaml).image)) }}
{{- /* Otherwise, an admission webhook may have rewritten the pod's image. */}}
{{- if eq (get $wants "checksum/folkmoot") $checksum }}true{{ end }}
{{- end }}
{{- end }}

{{- define "folkmoot.waitCommand" -}}
kubectl -n {{ .Release.Namespace }} wait statefulset/{{ include "folkmoot.name" . }} --for jsonpath={.status.readyReplicas}={{ len (include "folkmoot.rollout" . | fromYaml).kept }} --timeout 10m
{{- end }}

{{/* Takes (list $ TYPE). The chart leaves updateStrategy unset, so Helm keeps what this sets. */}}
{{- define "folkmoot.strategyCommand" -}}
kubectl -n {{ (first .).Release.Namespace }} patch statefulset {{ include "folkmoot.name" (first .) }} -p 'spec: {updateStrategy: {type: {{ last . }}, rollingUpdate: null}}'
{{- end }}
