{{- /* Rejects invalid values and renders nothing. */}}
{{- $tls := .Values.tls }}

{{- if and $tls.certManager.enabled (not $tls.enabled) }}
{{- fail "tls.certManager.enabled needs tls.enabled=true" }}
{{- end }}
{{- if and (or $tls.certManager.clients $tls.certManager.issuerRef) (not $tls.certManager.enabled) }}
{{- fail "tls.certManager.clients and issuerRef need tls.certManager.enabled=true" }}
{{- end }}
{{- range $tls.certManager.clients }}
{{- if has . (list "admin" "backup" "prometheus") }}
{{- fail (printf "tls.certManager.clients: the chart uses the name %q itself; choose another" .) }}
{{- end }}
{{- end }}
{{- $secrets := include "folkmoot.secrets" . | fromYaml | values | sortAlpha }}
{{- $gateway := include "folkmoot.gateway" . | fromYaml }}
{{- if and (.Values.gateway).enabled $gateway.https }}
{{- $secrets = append $secrets $gateway.secretName }}
{{- end }}
{{- if and $tls.certManager.enabled (ne (len $secrets) (len (uniq $secrets))) }}
{{- fail (printf "cert-manager needs a separate secretName for each certificate, but they are %v" $secrets) }}
{{- end }}
{{- if and .Values.alerts.enabled (not .Values.serviceMonitor.enabled) }}
{{- fail "alerts.enabled needs serviceMonitor.enabled=true" }}
{{- end }}
{{- if hasKey (.Values.podLabels | default dict) "app.kubernetes.io/name" }}
{{- fail "podLabels cannot set app.kubernetes.io/name, which selects the pods: remove it" }}
{{- end }}
{{- range list "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/managed-by" "helm.sh/chart" }}
{{- if hasKey ($.Values.commonLabels | default dict) . }}
{{- fail (printf "commonLabels cannot set %s, which the chart sets: remove it" .) }}
{{- end }}
{{- end }}

{{- range $path, $block := dict "resources" .Values.resources "admin.resources" .Values.admin.resources "backup.resources" .Values.backup.resources "gateway.resources" (.Values.gateway).resources }}
{{- $amounts := dict "requests" dict "limits" dict }}
{{- range $kind, $quantities := $block }}
{{- range $key, $value := $quantities }}
{{- if not (kindIs "invalid" $value) }}
{{- $_ := include "folkmoot.quantity" (list (print $path "." $kind "." $key) $value) | float64 | set (get $amounts $kind) $key }}
{{- end }}
{{- end }}
{{- end }}
{{- range $key, $limit := $amounts.limits }}
{{- if gt (dig $key 0.0 $amounts.requests) $limit }}
{{- fail (printf "%s.requests.%s (%v) exceeds %s.limits.%s (%v): raise the limit or lower the request" $path $key (get $block.requests $key) $path $key (get $block.limits $key)) }}
{{- end }}
{{- end }}
{{- end }}

{{- with ((.Values.config).audit).directory }}
{{- $readOnly := dict }}
{{- range $.Values.extraVolumes }}
{{- $_ := set $readOnly .name (or .configMap .secret .projected .downwardAPI .image (.persistentVolumeClaim).readOnly) }}
{{- end }}
{{- /* The deepest mount decides. The image's working directory is the root. */}}
{{- $directory := print (clean (print "/" .)) "/" }}
{{- $deepest := "" }}
{{- $writable := not ($.Values.securityContext).readOnlyRootFilesystem }}
{{- range (print "command:\n" (include "folkmoot.server" $) | fromYaml).volumeMounts }}
{{- $path := print (clean (print "/" .mountPath)) "/" }}
{{- if and (hasPrefix $path $directory) (hasPrefix $deepest $path) }}
{{- $deepest = $path }}
{{- $writable = not (or .readOnly (get $readOnly .name)) }}
{{- end }}
{{- end }}
{{- if not (or $writable (hasPrefix "/$(" $directory)) }}
{{- fail (printf "config.audit.directory (%v) is not on a writable volume: use /var/lib/folkmoot/audit, or mount one with extraVolumes and extraVolumeMounts" .) }}
{{- end }}
{{- end }}
{{- with .Values.restore }}
{{- if and .file (eq (empty .after) (empty .noSuccessor)) }}
{{- fail "restore.file needs either restore.after, the last log index of the cluster that it replaces, or restore.noSuccessor=true for a copy. Otherwise fencing tokens and IDs could repeat" }}
{{- end }}
{{- end }}
