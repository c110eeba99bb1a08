{{/* Empty in `helm template`. A cluster returns a list even if it has no items. */}}
{{- define "folkmoot.isLive" -}}
{{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}true{{ end }}
{{- end }}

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

{{/*
The admin pod's podManagementPolicy. Only Parallel replaces a pod that never became ready. The field
is immutable, so an existing StatefulSet keeps its own, and earlier revisions can be rolled back to.
Empty in `helm template`, which cannot tell whether one exists.
*/}}
{{- define "folkmoot.adminPolicy" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (print (include "folkmoot.name" .) "-admin") }}
{{- .spec.podManagementPolicy | default "OrderedReady" }}
{{- else }}
{{- if include "folkmoot.isLive" . }}Parallel{{ end }}
{{- end }}
{{- end }}
