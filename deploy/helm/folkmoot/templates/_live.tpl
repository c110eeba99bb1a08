{{/* Takes a pod. Empty unless it is ready. */}}
{{- define "folkmoot.isReady" -}}
{{- range dig "status" "conditions" list . }}
{{- if and (eq .type "Ready") (eq .status "True") }}true{{ end }}
{{- end }}
{{- end }}

{{/* Takes a pod. Its server container, as YAML. A service mesh may have added others. */}}
{{- define "folkmoot.serverOf" -}}
{{- range dig "spec" "containers" list . }}
{{- if eq .name "folkmoot" }}{{ toYaml . }}{{ end }}
{{- end }}
{{- end }}

{{/* Takes a server container. The settings that a rollout cannot change freely, as YAML. */}}
{{- define "folkmoot.sharedSettings" -}}
{{- $env := dict }}
{{- range .env }}{{ $_ := set $env .name .value }}{{ end }}
{{- $cluster := get $env "FOLKMOOT_CLUSTER" | default "default" }}
{{- range .command }}
{{- if hasPrefix "--set=cluster=" . }}{{ $cluster = trimPrefix "--set=cluster=" . }}{{ end }}
{{- end -}}
tls: {{ hasKey $env "FOLKMOOT_TLS_DIRECTORY" }}
keyring: {{ hasKey $env "FOLKMOOT_STORAGE_KEYRING" }}
cluster: {{ quote $cluster }}
{{- end }}
