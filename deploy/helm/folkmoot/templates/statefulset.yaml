{{- $name := include "folkmoot.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "folkmoot.metadata" (list . "") | nindent 2 }}
spec:
  replicas: {{ include "folkmoot.replicas" . }} # before lowering it, run `folkmoot member remove`
  serviceName: {{ $name }}-members
  podManagementPolicy: Parallel # the first pod cannot become ready alone
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }} }
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ $name }}
        {{- with mergeOverwrite dict (.Values.commonLabels | default dict) (.Values.podLabels | default dict) }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- $annotations := .Values.podAnnotations | default dict | deepCopy }}
      {{- if include "folkmoot.isLive" . }}{{ $_ := include "folkmoot.checksum" . | set $annotations "checksum/folkmoot" }}{{ end }}
      {{- with $annotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec: {{- include "folkmoot.serverPod" . | nindent 6 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.persistence.size }} }
