{{- if (.Values.gateway).enabled }}
{{- $values := .Values.gateway }}
{{- $gateway := include "folkmoot.gateway" . | fromYaml }}
{{- $scheme := ternary "HTTPS" "HTTP" $gateway.https }}
# Gateways keep no state, so any of them serves any request.
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "folkmoot.metadata" (list . "-gateway") | nindent 2 }}
spec:
  replicas: {{ $gateway.replicas }}
  strategy:
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $gateway.name }} }
  template:
    metadata:
      labels: {{ include "folkmoot.podLabels" (list . "-gateway") }}
    spec:
      {{- include "folkmoot.pod" . | nindent 6 }}
      {{- with (.Values.affinity).nodeAffinity }}
      affinity:
        nodeAffinity: {{- toYaml . | nindent 10 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: {{ $gateway.name }} }
      containers:
        - name: gateway
          command:
            - folkmoot
            - gateway
            - --listen={{ if .Values.ipv6 }}[::]{{ else }}0.0.0.0{{ end }}:7480
            {{- if $gateway.https }}
            - --https-cert=/etc/folkmoot/https/tls.crt
            - --https-key=/etc/folkmoot/https/tls.key
            {{- else }}
            - --insecure
            {{- end }}
            {{- range $gateway.hosts }}
            - {{ print "--allow-host=" . | quote }}
            {{- end }}
            {{- range $values.allowedOrigins }}
            - {{ print "--allow-origin=" . | quote }}
            {{- end }}
            {{- with $values.maxTtlSeconds }}
            - --max-ttl={{ . }}
            {{- end }}
          ports:
            - { name: http, containerPort: 7480 }
          startupProbe:
            httpGet: { scheme: {{ $scheme }}, port: http, path: /healthz }
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet: { scheme: {{ $scheme }}, port: http, path: /healthz }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe: # removes a hung pod within 5 s, half of the default TTL
            httpGet: { scheme: {{ $scheme }}, port: http, path: /readyz }
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            preStop: # keeps serving until the Service stops sending requests
              exec: { command: [sleep, "5"] }
          {{- with $values.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- include "folkmoot.client" . | nindent 10 }}
            {{- if $gateway.https }}
            - { name: https, mountPath: /etc/folkmoot/https, readOnly: true }
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        {{- with get (include "folkmoot.secrets" . | fromYaml) "node/pods" }}
        - name: tls # only the CA: each request runs with its caller's token
          secret:
            secretName: {{ quote . }}
            items: [{ key: ca.crt, path: ca.crt }]
        {{- end }}
        {{- if $gateway.https }}
        - name: https
          secret: { secretName: {{ quote $gateway.secretName }}, defaultMode: 288 }
        {{- end }}
---
apiVersion: v1
kind: Service
metadata: {{- include "folkmoot.metadata" (list . "-gateway") | nindent 2 }}
  {{- with ($values.service).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector: { app.kubernetes.io/name: {{ $gateway.name }} }
  ports:
    - { name: {{ lower $scheme }}, port: 7480 }
{{- if .Values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "folkmoot.metadata" (list . "-gateway") | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $gateway.name }} }
{{- end }}
{{- if and .Values.networkPolicy.enabled .Values.networkPolicy.clients }}
---
# Otherwise the gateway would be a way around the servers' policy.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "folkmoot.metadata" (list . "-gateway") | nindent 2 }}
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: {{ $gateway.name }} }
  ingress:
    - ports: [{ port: 7480 }]
      from: {{- toYaml .Values.networkPolicy.clients | nindent 8 }}
{{- end }}
{{- end }}
