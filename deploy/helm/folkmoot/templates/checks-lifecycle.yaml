{{- /*
Rejects operations that would lose data or members, and renders nothing.
`lookup` finds nothing in `helm template`.
*/}}
{{- $name := include "folkmoot.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $file := .Values.restore.file }}
{{- $servers := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $marker := lookup "v1" "ConfigMap" $namespace $name }}
{{- if and $marker (ne (dig "data" "begun" "" $marker) "true") }}
{{- fail (printf "the ConfigMap %s exists without begun=true, but the chart needs its name: rename it or set fullnameOverride" $name) }}
{{- end }}
{{- $claims := list }}
{{- $bound := false }}
{{- range (lookup "v1" "PersistentVolumeClaim" $namespace "").items }}
{{- if regexMatch (printf "^data-%s-[0-9]+$" $name) .metadata.name }}
{{- $claims = append $claims .metadata.name }}
{{- $bound = or $bound (dig "spec" "volumeName" "" .) }}
{{- end }}
{{- end }}

{{- if and .Release.IsUpgrade (not $servers) }}
{{- range (lookup "v1" "Service" $namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- $old := trimSuffix "-members" .metadata.name }}
{{- if and (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (regexMatch (printf "^%s-[0-9]+[.]" $.Chart.Name) (get $labels "helm.sh/chart")) (eq (dig "spec" "clusterIP" "" .) "None") (ne $old $name) }}
{{- fail (printf "renaming %s to %s would start an empty cluster: keep fullnameOverride=%s, or restore a backup into a new release" $old $name $old) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Earlier charts did not create the ConfigMap NAME-restore, but had the init container. */}}
{{- $pending := lookup "v1" "ConfigMap" $namespace (print $name "-restore") | dig "data" "file" "" }}
{{- range dig "spec" "template" "spec" "initContainers" list $servers }}
{{- $pending = $pending | default (regexFind "folkmoot-backup/[^ ]+" (join " " .command) | trimPrefix "folkmoot-backup/") }}
{{- end }}
{{- if and $pending (not $marker) }}
{{- if not $file }}
{{- fail (printf "the restore of %s has not completed, and unsetting restore.file would start an empty cluster. See `kubectl logs %s-0 -c restore`, fix the cause, and upgrade with --set restore.file=FILE. To abandon the restore, uninstall the release and delete its data volumes" $pending $name) }}
{{- end }}
{{- range lookup "v1" "Pod" $namespace (print $name "-0") | dig "status" "initContainerStatuses" list }}
{{- if and (eq .name "restore") .ready (ne $file $pending) }}
{{- fail (printf "%s has already been restored. Keep restore.file=%s, or uninstall the release and delete its data volumes to restore %s" $pending $pending $file) }}
{{- end }}
{{- end }}
{{- else if and $file .Release.IsUpgrade $marker }}
{{- fail "restore.file cannot replace the data of an existing cluster. To finish a restore, pass --set restore.file=" }}
{{- else if and $file (or $claims $servers) }}
{{- fail (printf "restore.file needs new volumes: uninstall the release and delete %s, or use another release name" (join ", " $claims | default "its data volumes")) }}
{{- end }}
{{- if and .Release.IsInstall $marker (not $claims) }}
{{- fail (printf "the ConfigMap %s records an earlier cluster whose volumes are gone. Delete it to restore a backup, or to start empty, which reuses fencing tokens" $name) }}
{{- end }}

{{- with $servers }}
{{- /* A removed member exits, so a ready pod is still a member. */}}
{{- range $ordinal := untilStep (int $.Values.replicas) (int .spec.replicas) 1 }}
{{- if lookup "v1" "Pod" $namespace (print $name "-" $ordinal) | include "folkmoot.isReady" }}
{{- fail (printf "replicas=%v would stop %s-%d, which is still a member: run `folkmoot member remove` first" $.Values.replicas $name $ordinal) }}
{{- end }}
{{- end }}
{{- if and (not $marker) (not $file) (ne (min .spec.replicas 3) (min $.Values.replicas 3)) }}
{{- fail (printf "the installation has not completed, so the initial members cannot change: first upgrade with --set replicas=%v. To start over and delete any data, run `kubectl -n %s delete statefulset,pvc -l app.kubernetes.io/name=%s`, then repeat this upgrade" .spec.replicas $namespace $name) }}
{{- end }}

{{- range .spec.volumeClaimTemplates }}
{{- $class := .spec.storageClassName | default "" }}
{{- $size := .spec.resources.requests.storage }}
{{- $new := $.Values.persistence }}
{{- $growth := subf (include "folkmoot.quantity" (list "persistence.size" $new.size)) (include "folkmoot.quantity" (list "persistence.size" $size)) | int64 }}
{{- if or $growth (ne $class ($new.storageClass | default "")) }}
{{- if $bound }}
{{- fail (printf "persistence cannot change once the volumes exist: pass --set persistence.size=%v,persistence.storageClass=%s. To enlarge a volume, edit its claim" $size $class) }}
{{- end }}
{{- fail (printf "changing persistence needs new claims. No claim has a volume yet, so run `kubectl -n %s delete statefulset,pvc -l app.kubernetes.io/name=%s`, then repeat this upgrade" $namespace $name) }}
{{- end }}
{{- end }}
{{- end }}
