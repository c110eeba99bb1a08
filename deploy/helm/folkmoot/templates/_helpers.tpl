{{/* At most 45 characters: StatefulSets and CronJobs allow 52, including our suffixes. */}}
{{- define "folkmoot.name" -}}
{{- $name := .Release.Name -}}
{{- if not (hasPrefix "folkmoot" $name) }}{{ $name = print "folkmoot-" $name }}{{ end -}}
{{- if or (gt (len $name) 45) (contains "." $name) -}}
{{- $name = print ($name | replace "." "-" | trunc 36) "-" (sha256sum $name | trunc 8) -}}
{{- end -}}
{{- .Values.fullnameOverride | default $name -}}
{{- end }}

{{/* Takes (list $ SUFFIX). */}}
{{- define "folkmoot.metadata" -}}
{{- $root := first . -}}
name: {{ include "folkmoot.name" $root }}{{ last . }}
namespace: {{ quote $root.Release.Namespace }}
labels:
  app.kubernetes.io/name: {{ print (include "folkmoot.name" $root) (last .) | trunc 63 | trimAll "-" }}
  app.kubernetes.io/instance: {{ quote $root.Release.Name }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
  helm.sh/chart: {{ $root.Chart.Name }}-{{ $root.Chart.Version | replace "+" "_" }}
  {{- with $root.Values.commonLabels }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{/* Takes (list $ SUFFIX). The labels of a pod other than a server. */}}
{{- define "folkmoot.podLabels" -}}
{ app.kubernetes.io/name: {{ include "folkmoot.name" (first .) }}{{ last . }}
{{- range $key, $value := (first .).Values.commonLabels }}, {{ quote $key }}: {{ quote $value }}{{ end }} }
{{- end }}

{{- define "folkmoot.domain" -}}
svc{{ with .Values.clusterDomain }}.{{ . }}{{ end }}
{{- end }}

{{- define "folkmoot.scheme" -}}
{{ ternary "folkmoots" "folkmoot" .Values.tls.enabled }}
{{- end }}

{{/* The cluster name in the certificates that cert-manager issues. */}}
{{- define "folkmoot.clusterName" -}}
{{ .Values.tls.certManager.clusterName | default (print (include "folkmoot.name" .) "." .Release.Namespace) }}
{{- end }}

{{/* The gateway's values, as YAML. `--reuse-values` from an earlier chart supplies no defaults. */}}
{{- define "folkmoot.gateway" -}}
{{- $name := print (include "folkmoot.name" .) "-gateway" }}
{{- $values := .Values.gateway | default dict }}
{{- $local := print $name "." .Release.Namespace }}
{{- $hosts := list $name $local (print $local ".svc") (print $local ".svc." (.Values.clusterDomain | default "cluster.local")) -}}
name: {{ $name }}
replicas: {{ dig "replicas" 2 $values }}
https: {{ and .Values.tls.enabled (dig "https" true $values) }}
secretName: {{ $values.secretName | default (print $name "-tls") | quote }}
hosts: {{ concat $hosts ($values.allowedHosts | default list) | uniq | toJson }}
{{- end }}

{{/* The Prometheus job. The alerts and the dashboard expect one per cluster. */}}
{{- define "folkmoot.job" -}}
folkmoot/{{ .Release.Namespace }}/{{ include "folkmoot.name" . }}
{{- end }}

{{/* The TLS secrets that this release uses, by identity, as YAML. */}}
{{- define "folkmoot.secrets" -}}
{{- $name := include "folkmoot.name" . -}}
{{- if .Values.tls.enabled }}
node/pods: {{ .Values.tls.secretName | default (print $name "-tls") | quote }}
{{- range $client, $values := dict "admin" .Values.admin "backup" .Values.backup "prometheus" .Values.serviceMonitor }}
{{- if $values.enabled }}
client/{{ $client }}: {{ $values.secretName | default (print $name "-" $client "-tls") | quote }}
{{- end }}
{{- end }}
{{- range .Values.tls.certManager.clients }}
client/{{ . }}: {{ $name }}-client-{{ . }}-tls
{{- end }}
{{- end }}
{{- end }}

{{/* Takes (list $ IDENTITY). */}}
{{- define "folkmoot.tlsVolume" -}}
{{- with get (include "folkmoot.secrets" (first .) | fromYaml) (last .) -}}
- name: tls
  secret: { secretName: {{ quote . }}, defaultMode: 288 } # 0440, readable through fsGroup
{{- end }}
{{- end }}

{{- define "folkmoot.backupVolume" -}}
- name: backup
  persistentVolumeClaim:
    claimName: {{ .Values.backup.existingClaim | default (print (include "folkmoot.name" .) "-backup") | quote }}
{{- end }}

{{/* The admin pod mounts the backup volume, which may attach to only one node. */}}
{{- define "folkmoot.backupAffinity" -}}
podAffinity:
  requiredDuringSchedulingIgnoredDuringExecution:
    - topologyKey: kubernetes.io/hostname
      labelSelector:
        matchLabels: { app.kubernetes.io/name: {{ include "folkmoot.name" . }}-admin }
{{- end }}

{{/* Fields of every pod. */}}
{{- define "folkmoot.pod" -}}
enableServiceLinks: false # FOLKMOOT_* variables are settings
automountServiceAccountToken: false
{{- with (.Values.serviceAccount).name }}
serviceAccountName: {{ quote . }}
{{- end }}
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- if $value }}
{{ $key }}: {{- toYaml $value | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{/* Fields of every container. */}}
{{- define "folkmoot.container" -}}
{{- $image := .Values.image -}}
{{- $repository := required "image.repository is not set. No image is published: build the Dockerfile, push it, and pass --set image.repository=REGISTRY/folkmoot" $image.repository -}}
image: "{{ $repository }}{{ with $image.digest }}@{{ . }}{{ else }}:{{ $image.tag | default .Chart.AppVersion }}{{ end }}"
{{- with $image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
{{- end }}

{{/* Fields of a container that runs client commands. Ends inside `volumeMounts`. */}}
{{- define "folkmoot.client" -}}
{{- $name := include "folkmoot.name" . -}}
{{ include "folkmoot.container" . }}
env:
  # The second service also responds when no pod is ready.
  - { name: FOLKMOOT_URL, value: "{{ include "folkmoot.scheme" . }}://{{ $name }},{{ $name }}-members" }
  {{- if .Values.tls.enabled }}
  - { name: FOLKMOOT_TLS_DIRECTORY, value: /etc/folkmoot/tls }
  {{- end }}
volumeMounts:
  - { name: tmp, mountPath: /tmp }
  {{- if .Values.tls.enabled }}
  - { name: tls, mountPath: /etc/folkmoot/tls, readOnly: true }
  {{- end }}
{{- end }}
