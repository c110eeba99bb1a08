{{- /* Rejects unsafe operations and renders nothing. `lookup` finds nothing in `helm template`. */}}
{{- $name := include "folkmoot.name" . }}
{{- $namespace := .Release.Namespace }}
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

{{- range $path, $block := dict "resources" .Values.resources "admin.resources" .Values.admin.resources "backup.resources" .Values.backup.resources }}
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

{{- $marker := lookup "v1" "ConfigMap" $namespace $name }}
{{- if and $marker (ne (dig "data" "begun" "" $marker) "true") }}
{{- fail (printf "the ConfigMap %s exists without begun=true, but the chart needs its name: rename it or set fullnameOverride" $name) }}
{{- end }}
{{- $claims := list }}
{{- range (lookup "v1" "PersistentVolumeClaim" $namespace "").items }}
{{- if regexMatch (printf "^data-%s-[0-9]+$" $name) .metadata.name }}
{{- $claims = append $claims .metadata.name }}
{{- end }}
{{- end }}
{{- if and .Values.restore.file .Release.IsUpgrade }}
{{- fail "restore.file applies only to `helm install`. To finish a restore, pass --set restore.file=" }}
{{- end }}
{{- if and .Values.restore.file $claims }}
{{- fail (printf "restore.file needs new volumes, but %s exist: delete them or use another release name" (join ", " $claims)) }}
{{- end }}
{{- if and .Release.IsInstall $marker (not $claims) }}
{{- fail (printf "the ConfigMap %s records an earlier cluster whose volumes are gone. Delete it to restore a backup, or to start empty, which reuses fencing tokens" $name) }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- /* A removed member exits, so a ready pod is still a member. */}}
{{- range $ordinal := untilStep (int $.Values.replicas) (int .spec.replicas) 1 }}
{{- range lookup "v1" "Pod" $namespace (print $name "-" $ordinal) | dig "status" "conditions" list }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- fail (printf "replicas=%v would stop %s-%d, which is still a member: run `folkmoot member remove` first" $.Values.replicas $name $ordinal) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and (not $marker) (ne (min .spec.replicas 3) (min $.Values.replicas 3)) }}
{{- fail (printf "the installation has not completed, so the initial members cannot change: first upgrade with --set replicas=%v" .spec.replicas) }}
{{- end }}
{{- end }}
