{{- $backup := .Values.backup }}
{{- if and (or $backup.enabled .Values.restore.file) (not $backup.existingClaim) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{- include "folkmoot.metadata" (list . "-backup") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: { storage: {{ $backup.size }} }
{{- end }}
{{- if $backup.enabled }}
---
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "folkmoot.metadata" (list . "-backup") | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  timeZone: {{ quote $backup.timeZone }}
  suspend: {{ not (empty .Values.restore.file) }} # keep old backups during a restore
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels: {{ include "folkmoot.podLabels" (list . "-backup") }}
        spec:
          restartPolicy: Never
          {{- include "folkmoot.pod" . | nindent 10 }}
          {{- if or .Values.admin.enabled (.Values.affinity).nodeAffinity }}
          affinity:
            {{- if .Values.admin.enabled }}{{ include "folkmoot.backupAffinity" . | nindent 12 }}{{ end }}
            {{- with (.Values.affinity).nodeAffinity }}
            nodeAffinity: {{- toYaml . | nindent 14 }}
            {{- end }}
          {{- end }}
          containers:
            - name: backup
              command:
                - /bin/sh
                - -euc
                - |
                  cd /var/lib/folkmoot-backup
                  prefix={{ include "folkmoot.name" . }}
                  find . -maxdepth 1 -name "$prefix-*.partial" -mmin +60 -delete
                  folkmoot snapshot save --timeout 60 "$prefix-$(date -u +%Y%m%dT%H%M%SZ).fm"
                  {{- with $backup.encryptFor }} --encrypt-for {{ . }}{{ end }}
                  # Reached only after a successful backup.
                  ls -r "$prefix"-????????T??????Z.fm | tail -n +{{ add1 $backup.keep }} | xargs -r rm --
              resources: {{- toYaml $backup.resources | nindent 16 }}
              {{- include "folkmoot.client" . | nindent 14 }}
                - { name: backup, mountPath: /var/lib/folkmoot-backup }
          volumes:
            - { name: tmp, emptyDir: {} }
            {{- include "folkmoot.tlsVolume" (list . "client/backup") | nindent 12 }}
            {{- include "folkmoot.backupVolume" . | nindent 12 }}
{{- end }}
