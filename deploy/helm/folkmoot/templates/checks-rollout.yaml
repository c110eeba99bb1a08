{{- /*
Rejects changes that a rolling update cannot complete, and renders nothing. It compares with the
pods, not with their template, so that a rollout that is stuck can be reverted.
*/}}
{{- $name := include "folkmoot.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $tls := .Values.tls }}
{{- $replicas := lookup "apps/v1" "StatefulSet" $namespace $name | dig "spec" "replicas" 0 | int }}
{{- $pods := list }}
{{- $ready := list }}
{{- range until $replicas }}
{{- with lookup "v1" "Pod" $namespace (print $name "-" .) }}
{{- $pods = append $pods . }}
{{- if include "folkmoot.isReady" . }}{{ $ready = append $ready . }}{{ end }}
{{- end }}
{{- end }}
{{- $new := print "command:\n" (include "folkmoot.server" .) | fromYaml | include "folkmoot.sharedSettings" | fromYaml }}

{{- /* These must match the data, which only a ready server is known to have opened. */}}
{{- range $ready }}
{{- $old := include "folkmoot.serverOf" . | fromYaml | include "folkmoot.sharedSettings" | fromYaml }}
{{- if and $old.keyring (not $new.keyring) }}
{{- fail "the data is encrypted, so the servers cannot start without keyringSecret. Keep it, or restore a backup into a release without it: see \"Back up and restore\" in docs/kubernetes.md" }}
{{- end }}
{{- if not (has $new.cluster (list $old.cluster "default")) }}
{{- fail (printf "config.cluster cannot change from %s to %s, because the servers would reject their data. Keep it, or restore a backup into a release with the new name: see \"Back up and restore\" in docs/kubernetes.md" $old.cluster $new.cluster) }}
{{- end }}
{{- end }}

{{- /* These must match between servers. */}}
{{- $change := "" }}
{{- range $pod := $ready | default $pods }}
{{- $old := include "folkmoot.serverOf" $pod | fromYaml | include "folkmoot.sharedSettings" | fromYaml }}
{{- if ne $old.tls $new.tls }}
{{- $change = printf "tls.enabled=%v" $tls.enabled }}
{{- end }}
{{- range $volume := $pod.spec.volumes }}
{{- if and $tls.enabled (eq .name "tls") .secret }}
{{- $secret := lookup "v1" "Secret" $namespace .secret.secretName }}
{{- $next := get (include "folkmoot.secrets" $ | fromYaml) "node/pods" }}
{{- if not $secret }}
{{- else if $tls.certManager.enabled }}
{{- /* cert-manager records how it issued a secret. Two external issuers may share a CA. */}}
{{- $issued := $secret.metadata.annotations | default dict }}
{{- $cluster := include "folkmoot.clusterName" $ }}
{{- $uris := get $issued "cert-manager.io/uri-sans" }}
{{- $issuer := ($tls.certManager.issuerRef).name | default (print $name "-ca") }}
{{- if ne (eq $issuer (print $name "-ca")) (eq (get $issued "cert-manager.io/issuer-name") (print $name "-ca")) }}
{{- $change = printf "another CA (tls.certManager with the issuer %s)" $issuer }}
{{- else if and $uris (not (contains (printf "//%s/" $cluster) $uris)) }}
{{- $change = printf "tls.certManager.clusterName=%s" $cluster }}
{{- end }}
{{- else }}
{{- with lookup "v1" "Secret" $namespace $next }}
{{- $trusted := dig "data" "ca.crt" "" . | b64dec | nospace }}
{{- $shared := eq $next $volume.secret.secretName }}
{{- range regexFindAll "[A-Za-z0-9+/=]{64,}" (dig "data" "ca.crt" "" $secret | b64dec | nospace) -1 }}
{{- $shared = or $shared (contains . $trusted) }}
{{- end }}
{{- if not $shared }}
{{- $change = printf "another CA (tls.secretName=%s)" $next }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- $startsOver := and (include "folkmoot.rollout" . | fromYaml).restartsAll (not (lookup "v1" "ConfigMap" $namespace $name)) }}
{{- if and $change (not $startsOver) (gt (max $replicas (include "folkmoot.replicas" .)) 1) }}
{{- fail (printf "servers with %s cannot communicate with the running ones, so this change needs downtime. Run `kubectl -n %s delete statefulset %s --cascade=foreground`, which keeps the volumes, then repeat this upgrade and update the clients" $change $namespace $name) }}
{{- end }}
