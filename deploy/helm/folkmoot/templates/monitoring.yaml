{{- $job := include "folkmoot.job" . }}
{{- $metadata := include "folkmoot.metadata" (list . "") | fromYaml }}
{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- mergeOverwrite (deepCopy $metadata) (pick .Values.serviceMonitor "labels") | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ include "folkmoot.name" . }}-members
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ $job }} }
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
      {{- with get (include "folkmoot.secrets" . | fromYaml) "client/prometheus" }}
      scheme: https
      tlsConfig:
        serverName: folkmoot.internal
        ca: { secret: { name: {{ quote . }}, key: ca.crt } }
        cert: { secret: { name: {{ quote . }}, key: tls.crt } }
        keySecret: { name: {{ quote . }}, key: tls.key }
      {{- end }}
{{- end }}
{{- if .Values.alerts.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- mergeOverwrite (deepCopy $metadata) (pick .Values.alerts "labels") | toYaml | nindent 2 }}
spec:
  groups:
    {{- range (.Files.Get "files/alerts.yml" | fromYaml).groups }}
    - name: {{ .name }}
      rules:
        {{- range .rules }}
        {{- if not (has .alert $.Values.alerts.disabled) }}
        {{- /* Restrict every metric to this release, so that two releases do not alert twice. */}}
        {{- $matcher := printf "{job=%q}" $job }}
        {{- $expr := regexReplaceAll `folkmoot_\w+` .expr (print "${0}" $matcher) }}
        {{- $expr = $expr | replace "}{" "," | replace `{job=~"folkmoot.*"}` $matcher }}
        {{- set . "expr" $expr | list | toYaml | nindent 8 }}
        {{- end }}
        {{- end }}
    {{- end }}
{{- end }}
