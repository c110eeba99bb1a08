{{- $name := include "folkmoot.name" . }}
{{- $backups := or .Values.backup.enabled .Values.restore.file }}
{{- if .Values.admin.enabled -}}
# Runs administrative commands, which need a certificate and the members' in-cluster names:
# kubectl exec {{ $name }}-admin-0 -- folkmoot member ls
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "folkmoot.metadata" (list . "-admin") | nindent 2 }}
spec:
  serviceName: {{ $name }}-admin
  {{- if eq (include "folkmoot.adminPolicy" .) "Parallel" }}
  podManagementPolicy: Parallel
  {{- end }}
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }}-admin }
  template:
    metadata:
      labels: {{ include "folkmoot.podLabels" (list . "-admin") }}
    spec:
      terminationGracePeriodSeconds: 1
      {{- include "folkmoot.pod" . | nindent 6 }}
      {{- with (.Values.affinity).nodeAffinity }}
      affinity:
        nodeAffinity: {{- toYaml . | nindent 10 }}
      {{- end }}
      containers:
        - name: admin
          command: [sleep, infinity]
          resources: {{- toYaml .Values.admin.resources | nindent 12 }}
          {{- include "folkmoot.client" . | nindent 10 }}
            {{- if $backups }}
            - { name: backup, mountPath: /var/lib/folkmoot-backup }
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        {{- include "folkmoot.tlsVolume" (list . "client/admin") | nindent 8 }}
        {{- if $backups }}{{ include "folkmoot.backupVolume" . | nindent 8 }}{{ end }}
{{- end }}
