{{- /*
Recreates a StatefulSet whose controller would never apply a correction. Its volumes are kept.

Helm deletes an existing object before it creates a hook of the same name, deletes the hook, and then
creates the release's missing object. Unlike a job, this needs no working image and no service account.
*/}}
{{- $name := include "folkmoot.name" . }}
{{- $events := dict }}
{{- if (include "folkmoot.rollout" . | fromYaml).restartsAll }}
{{- $_ := set $events "" "pre-upgrade" }}
{{- end }}
{{- if and .Values.admin.enabled (eq (include "folkmoot.adminPolicy" .) "OrderedReady") }}
{{- /* A rollback runs stored hooks, so it cannot look at the pod. */}}
{{- $ready := lookup "v1" "Pod" .Release.Namespace (print $name "-admin-0") | include "folkmoot.isReady" }}
{{- $_ := empty $ready | ternary "pre-upgrade,pre-rollback" "pre-rollback" | set $events "-admin" }}
{{- end }}
{{- range $suffix, $event := $events }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "folkmoot.metadata" (list $ $suffix) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $event }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  replicas: 0
  serviceName: {{ $name }}-none
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }}-none }
  template:
    metadata:
      labels: {{ include "folkmoot.podLabels" (list $ "-none") }}
    spec:
      {{- include "folkmoot.pod" $ | nindent 6 }}
      containers:
        - name: none
          resources: {{- toYaml $.Values.admin.resources | nindent 12 }}
          {{- include "folkmoot.container" $ | nindent 10 }}
{{- end }}
