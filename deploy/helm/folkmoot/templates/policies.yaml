{{- $name := include "folkmoot.name" . }}
{{- if .Values.networkPolicy.enabled }}
# A flood on the admin port would fail the probes and restart pods. The kubelet is always allowed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "folkmoot.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: {{ $name }} }
  ingress:
    - ports: [{ port: 7400 }]
      {{- with .Values.networkPolicy.clients }}
      from:
        - podSelector:
            matchExpressions:
              - key: app.kubernetes.io/name
                operator: In
                values: [{{ $name }}, {{ $name }}-admin, {{ $name }}-backup, {{ if ($.Values.gateway).enabled }}{{ $name }}-gateway, {{ end }}{{ $name }}-wait]
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{ port: 7410 }]
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: {{ $name }} }
    - ports: [{ port: 7420 }]
      from:
        - namespaceSelector: # where Prometheus runs
            matchLabels: { kubernetes.io/metadata.name: {{ quote .Values.networkPolicy.monitoringNamespace }} }
{{- end }}
{{- if .Values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "folkmoot.metadata" (list . "") | nindent 2 }}
spec:
  {{- /* Two servers both form the quorum. A single one is for development and must not block drains. */}}
  maxUnavailable: {{ eq (int .Values.replicas) 2 | ternary 0 1 }}
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }} }
{{- end }}
