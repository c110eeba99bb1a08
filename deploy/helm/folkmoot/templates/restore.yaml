{{- with .Values.restore.file }}
# Records the restore, so that an upgrade cannot drop it before it has completed.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "folkmoot.metadata" (list $ "-restore") | nindent 2 }}
data:
  file: {{ quote . }}
{{- end }}
