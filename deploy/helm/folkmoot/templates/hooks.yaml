{{- /*
Wait for the cluster to form, then record that it has. Helm does not delete hooks, so the ConfigMap
outlives the release, like the volumes. Once it exists, upgrades work without a quorum.
*/}}
{{- $name := include "folkmoot.name" . }}
{{- if not (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
apiVersion: batch/v1
kind: Job
metadata: {{- include "folkmoot.metadata" (list . "-wait") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{ include "folkmoot.podLabels" (list . "-wait") }}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      {{- include "folkmoot.pod" . | nindent 6 }}
      {{- with (.Values.affinity).nodeAffinity }}
      affinity:
        nodeAffinity: {{- toYaml . | nindent 10 }}
      {{- end }}
      containers:
        - name: wait
          command: [/bin/sh, -c, "until folkmoot status --timeout 2; do sleep 1; done"]
          resources: {{- toYaml .Values.admin.resources | nindent 12 }}
          {{- include "folkmoot.client" . | nindent 10 }}
      volumes:
        - { name: tmp, emptyDir: {} }
        {{- include "folkmoot.tlsVolume" (list . "node/pods") | nindent 8 }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "folkmoot.metadata" (list . "") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
data:
  begun: "true"
{{- end }}
