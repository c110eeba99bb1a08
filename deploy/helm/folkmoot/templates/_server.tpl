{{/* Shell lines that define the pod's ordinal $n, and `at N` for a pod's addresses. */}}
{{- define "folkmoot.addresses" -}}
{{- $name := include "folkmoot.name" . -}}
domain={{ $name }}-members.$NAMESPACE.{{ include "folkmoot.domain" . }}
at() { echo "{{ $name }}-$1.$domain:7410,{{ $name }}-$1.$domain:7400"; }
n=${POD##*-}
{{- end }}

{{/*
Takes (list PREFIX TABLE). Settings are arguments, so a change restarts the pods.
toJson keeps large numbers out of exponent notation.
*/}}
{{- define "folkmoot.settings" -}}
{{- $prefix := first . -}}
{{- range $key, $value := last . }}
{{- if kindIs "map" $value }}
{{- include "folkmoot.settings" (list (print $key ".") $value) }}
{{- else if not (kindIs "invalid" $value) }}
  - {{ print "--set=" $prefix $key "=" (kindIs "string" $value | ternary $value (toJson $value)) | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* The chart's own placement rules for servers. */}}
{{- define "folkmoot.placement" -}}
{{- $name := include "folkmoot.name" . -}}
podAntiAffinity:
  {{- if eq .Values.spread.nodes "required" }}
  requiredDuringSchedulingIgnoredDuringExecution:
    - topologyKey: kubernetes.io/hostname
      labelSelector:
        matchLabels: { app.kubernetes.io/name: {{ $name }} }
  {{- else }}
  preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 100
      podAffinityTerm:
        topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: { app.kubernetes.io/name: {{ $name }} }
  {{- end }}
{{- if and .Values.restore.file .Values.admin.enabled }}
{{ include "folkmoot.backupAffinity" . }}
{{- end }}
{{- end }}

{{/* Appends `affinity` to those rules. Replacing them could put a quorum on one node. */}}
{{- define "folkmoot.serverAffinity" -}}
{{- $own := include "folkmoot.placement" . }}
{{- with .Values.affinity }}
{{- $all := deepCopy . }}
{{- range $kind, $rules := fromYaml $own }}
{{- range $when, $terms := $rules }}
{{- $_ := concat $terms (dig $kind $when list $all | default list) | dict $when | dict $kind | mergeOverwrite $all }}
{{- end }}
{{- end }}
{{- toYaml $all }}
{{- else }}
{{- $own }}
{{- end }}
{{- end }}

{{/* The server and restore containers. Starts inside `command`, and ends inside `volumeMounts`. */}}
{{- define "folkmoot.server" -}}
  {{- "  - folkmoot # $0 of the script" }}
  {{- include "folkmoot.settings" (list "" .Values.config) }}
  {{- range .Values.machines }}
  - {{ print "--machine=" . | quote }}
  {{- end }}
{{ include "folkmoot.container" . }}
resources: {{- toYaml .Values.resources | nindent 2 }}
env:
  - name: POD
    valueFrom: { fieldRef: { fieldPath: metadata.name } }
  - name: NAMESPACE
    valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
  - name: BEGUN # once set, a pod with an empty volume joins and never creates a cluster
    valueFrom: { configMapKeyRef: { name: {{ include "folkmoot.name" . }}, key: begun, optional: true } }
  {{- if .Values.tls.enabled }}
  - { name: FOLKMOOT_TLS_DIRECTORY, value: /etc/folkmoot/tls }
  {{- else }}
  - { name: FOLKMOOT_TLS_INSECURE, value: "true" }
  {{- end }}
  {{- if .Values.keyringSecret }}
  - { name: FOLKMOOT_STORAGE_KEYRING, value: /etc/folkmoot/keyring/cluster.keys }
  {{- end }}
  {{- if .Values.ipv6 }}
  - { name: FOLKMOOT_CLIENT_LISTEN, value: "[::]:7400" }
  - { name: FOLKMOOT_PEER_LISTEN, value: "[::]:7410" }
  - { name: FOLKMOOT_ADMIN_LISTEN, value: "[::]:7420" }
  {{- end }}
  {{- with .Values.extraEnv }}{{ toYaml . | nindent 2 }}{{ end }}
volumeMounts:
  - { name: data, mountPath: /var/lib/folkmoot }
  {{- if .Values.tls.enabled }}
  - { name: tls, mountPath: /etc/folkmoot/tls, readOnly: true }
  {{- end }}
  {{- if .Values.keyringSecret }}
  - { name: keyring, mountPath: /etc/folkmoot/keyring, readOnly: true }
  {{- end }}
  {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}
