{{- $name := include "folkmoot.name" . }}
{{- $values := .Values.tls.certManager }}
{{- if $values.enabled }}
{{- $cluster := include "folkmoot.clusterName" . }}
{{- if gt (len $cluster) 100 }}
{{- fail (printf "the cluster name %s exceeds 100 characters: set tls.certManager.clusterName" $cluster) }}
{{- end }}
{{- $duration := include "folkmoot.seconds" $values.duration | atoi }}
{{- $renewBefore := include "folkmoot.seconds" $values.renewBefore | atoi }}
{{- if lt $duration 3600 }}
{{- fail (printf "tls.certManager.duration (%s) must be at least 1h" $values.duration) }}
{{- else if lt $renewBefore 300 }}
{{- fail (printf "tls.certManager.renewBefore (%s) must be at least 5m" $values.renewBefore) }}
{{- else if ge $renewBefore $duration }}
{{- fail (printf "tls.certManager.renewBefore (%s) must be shorter than duration (%s): lower it. Below 504h, also add FolkmootCertificateEnds to alerts.disabled" $values.renewBefore $values.duration) }}
{{- end }}
{{- $issuer := $values.issuerRef | default (dict "name" (print $name "-ca")) }}
{{- if not $values.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "folkmoot.metadata" (list . "-self-signed") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "folkmoot.metadata" (list . "-ca") | nindent 2 }}
spec:
  isCA: true
  commonName: {{ $name }} CA
  secretName: {{ $name }}-ca
  duration: 87600h
  # With a new key, renewed and unrenewed certificates would not trust each other.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  issuerRef: { name: {{ $name }}-self-signed }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "folkmoot.metadata" (list . "-ca") | nindent 2 }}
spec:
  ca: { secretName: {{ $name }}-ca }
{{- end }}
{{- range $identity, $secret := include "folkmoot.secrets" . | fromYaml }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "folkmoot.metadata" (list $ (print "-" $identity | replace "/" "-")) | nindent 2 }}
spec:
  commonName: {{ base $identity | quote }}
  uris: ["folkmoot://{{ $cluster }}/{{ $identity }}"]
  {{- if hasPrefix "node/" $identity }}
  dnsNames: [folkmoot.internal, localhost] # for Prometheus and `kubectl port-forward`
  {{- end }}
  usages: [digital signature, server auth, client auth]
  secretName: {{ quote $secret }}
  duration: {{ $values.duration }}
  renewBefore: {{ $values.renewBefore }}
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef: {{- toYaml $issuer | nindent 4 }}
{{- end }}
{{- $gateway := include "folkmoot.gateway" . | fromYaml }}
{{- if and (.Values.gateway).enabled $gateway.https }}
---
# For HTTPS only. Without a URI, it is no identity in the cluster.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "folkmoot.metadata" (list . "-gateway") | nindent 2 }}
spec:
  commonName: {{ $gateway.name }}
  dnsNames: {{ append $gateway.hosts "localhost" | uniq | toJson }}
  usages: [digital signature, server auth]
  secretName: {{ quote $gateway.secretName }}
  duration: {{ $values.duration }}
  renewBefore: {{ $values.renewBefore }}
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef: {{- toYaml $issuer | nindent 4 }}
{{- end }}
{{- end }}
