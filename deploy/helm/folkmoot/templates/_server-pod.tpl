{{/* A restore starts with one server. */}}
{{- define "folkmoot.replicas" -}}
{{ ternary (int .Values.replicas) 1 (empty .Values.restore.file) }}
{{- end }}

{{/* Identifies the servers' pod template, so that an upgrade knows which pods it would restart. */}}
{{- define "folkmoot.checksum" -}}
{{- $labels := mergeOverwrite dict (.Values.commonLabels | default dict) (.Values.podLabels | default dict) }}
{{- list (include "folkmoot.serverPod" . | fromYaml) $labels (.Values.podAnnotations | default dict) | toJson | sha256sum | trunc 16 }}
{{- end }}

{{/* The spec of a server's pod. */}}
{{- define "folkmoot.serverPod" -}}
{{- $name := include "folkmoot.name" . }}
{{- $restore := .Values.restore }}
{{- $replicas := include "folkmoot.replicas" . | int }}
{{- /* Further pods join, so scaling above three does not change the pod template. */}}
{{- $founders := min $replicas 3 | int }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled -}}
terminationGracePeriodSeconds: 30 # a leader transfers leadership within 5 s of SIGTERM
{{- include "folkmoot.pod" . | nindent 0 }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
affinity: {{- include "folkmoot.serverAffinity" . | nindent 2 }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
    labelSelector:
      matchLabels: { app.kubernetes.io/name: {{ $name }} }
{{- if $restore.file }}
initContainers:
  - name: restore
    command:
      - /bin/sh
      - -euc
      - |
        {{- include "folkmoot.addresses" . | nindent 8 }}
        # A second restore would reuse fencing tokens.
        if [ "$n" != 0 ] || [ "${BEGUN:-}" = true ] || [ -e "$FOLKMOOT_DATA_DIR/MANIFEST" ]; then
          echo "not restoring: the cluster already exists"
          exit
        fi
        touch "$FOLKMOOT_DATA_DIR.restore"
        exec folkmoot snapshot restore /var/lib/folkmoot-backup/{{ $restore.file }} \
          {{- if $restore.keyringSecret }}
          --decrypt-with /etc/folkmoot/restore-keyring/cluster.keys \
          {{- end }}
          {{- if $restore.after }}
          --after {{ int64 $restore.after }} \
          {{- else }}
          --no-successor \
          {{- end }}
          --bump {{ int64 $restore.bump }} --node-id 1 --member "1=$(at 0)" "$@"
    {{- include "folkmoot.server" . | nindent 4 }}
      - { name: backup, mountPath: /var/lib/folkmoot-backup, readOnly: true }
      {{- if $restore.keyringSecret }}
      - { name: restore-keyring, mountPath: /etc/folkmoot/restore-keyring, readOnly: true }
      {{- end }}
{{- end }}
containers:
  - name: folkmoot
    command:
      - /bin/sh
      - -euc
      - |
        {{- include "folkmoot.addresses" . | nindent 8 }}
        set -- --log-level {{ .Values.logLevel }} "$@"
        if [ "$n" -ge {{ $founders }} ] || [ "${BEGUN:-}" = true ]; then
          exec folkmoot server --address "$(at "$n")" --join {{ $name }}:7400 "$@"
        fi
        if [ -e "$FOLKMOOT_DATA_DIR.restore" ] && [ ! -e "$FOLKMOOT_DATA_DIR/MANIFEST" ]; then
          echo "a restore into this volume failed: delete the data volumes, then install again" >&2
          exit 1
        fi
        {{- if eq $founders 1 }}
        [ -e "$FOLKMOOT_DATA_DIR/MANIFEST" ] || folkmoot server --create --member "1=$(at 0)" "$@"
        {{- end }}
        exec folkmoot server --node-id "$((n + 1))" \
          {{ range until $founders }}--member "{{ add1 . }}=$(at {{ . }})" {{ end }}"$@"
    {{- include "folkmoot.server" . | nindent 4 }}
    ports:
      - { name: client, containerPort: 7400 }
      - { name: peer, containerPort: 7410 }
      - { name: admin, containerPort: 7420 }
    startupProbe:
      httpGet: { scheme: {{ $scheme }}, port: admin, path: /health/live }
      periodSeconds: 2
      timeoutSeconds: 2
      failureThreshold: 150
    livenessProbe: # passes without a leader, because a restart would not help
      httpGet: { scheme: {{ $scheme }}, port: admin, path: /health/live }
      timeoutSeconds: 5
      failureThreshold: 6
    readinessProbe:
      httpGet: { scheme: {{ $scheme }}, port: admin, path: /health/ready }
      {{- if gt $replicas 1 }}
      # Lets DNS caches expire before the next pod stops. minReadySeconds would not delay
      # evictions, and older controllers ignore it with the Parallel policy.
      initialDelaySeconds: {{ int .Values.dnsCacheSeconds }}
      {{- end }}
      periodSeconds: 3
      timeoutSeconds: 2
{{- if or .Values.tls.enabled .Values.keyringSecret .Values.extraVolumes $restore.file }}
volumes:
  {{- include "folkmoot.tlsVolume" (list . "node/pods") | nindent 2 }}
  {{- with .Values.keyringSecret }}
  - name: keyring
    secret: { secretName: {{ quote . }}, defaultMode: 288 }
  {{- end }}
  {{- if $restore.file }}
  {{- include "folkmoot.backupVolume" . | nindent 2 }}
  {{- with $restore.keyringSecret }}
  - name: restore-keyring
    secret: { secretName: {{ quote . }}, defaultMode: 288 }
  {{- end }}
  {{- end }}
  {{- with .Values.extraVolumes }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}
{{- end }}
