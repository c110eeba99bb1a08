# Generated from deploy/monitoring/alerts.yml by `python -m tools.chart`.
# Alerts for Prometheus; see docs/monitoring.md. Each cluster is a job whose name begins with folkmoot.
groups:
  - name: folkmoot
    rules:
      - alert: FolkmootNoLeader
        expr: >-
          max by (job) (folkmoot_is_leader
          or 0 * (up{job=~"folkmoot.*"} unless on (job) last_over_time(folkmoot_gateway_info[1d]))) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader."
          description: "Start a majority of the voters and check their network. If all appear down, first check the certificate and permissions of Prometheus."
      - alert: FolkmootAllDrained
        expr: min by (job) (folkmoot_is_drained) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "All running servers of {{ $labels.job }} are drained."
          description: "Clients cannot connect. Run `folkmoot drain N --undo`."
      - alert: FolkmootServerDown
        expr: up{job=~"folkmoot.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          description: "Start it. If it is running, check the Prometheus targets page."
      - alert: FolkmootNoTargets
        expr: >-
          (group by (job) (max_over_time(up{job=~"folkmoot.*"}[1d])) unless on (job) up)
          or on () absent(up{job=~"folkmoot.*"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Prometheus finds no servers of {{ or $labels.job "any cluster" }}.'
          description: "Check the pods and service discovery. If you retired one of several clusters, silence this alert for a day."
      - alert: FolkmootMemberAway
        expr: folkmoot_member_silence_seconds > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The leader cannot reach member {{ $labels.member }}."
          description: "Start it, fix its network, or replace it. Another failure may lose the quorum."
      - alert: FolkmootMemberStalled
        expr: folkmoot_member_stalled_seconds > 3 unless folkmoot_member_silence_seconds > 5
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.member }} responds, but stores nothing."
          description: "Check whether its disk hangs or is full. Stop no other member: this one cannot help to form a quorum."
      - alert: FolkmootDiskStalled
        expr: folkmoot_disk_stalled_seconds > 3
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} does not respond."
          description: "Check the volume and the kernel log, or replace the member."
      - alert: FolkmootManyElections
        expr: max by (job) (delta(folkmoot_term[15m])) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }} changes frequently."
          description: "Look for a slow disk, a busy host or packet loss."
      - alert: FolkmootDiskWillFill
        expr: predict_linear(folkmoot_disk_free_bytes[1h], 8 * 3600) < folkmoot_disk_reserve_bytes
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within 8 hours."
          description: "Find what is growing, or enlarge the disk."
      - alert: FolkmootDiskLow
        expr: folkmoot_disk_low == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full."
          description: "Free some space. Writes need a majority of members with space."
      - alert: FolkmootDataDamaged
        expr: folkmoot_data_damaged == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A data file of {{ $labels.instance }} is damaged or missing."
          description: "Do not restart the server, which still has the data in memory. `folkmoot doctor` shows the remedy."
      - alert: FolkmootMemoryLow
        expr: folkmoot_memory_low == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has little memory left."
          description: "Delete data, or add memory. A leader rejects writes until then."
      - alert: FolkmootManyConnections
        expr: folkmoot_connections / folkmoot_connections_limit > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will soon refuse clients."
          description: "Raise `limits.connections_max` and `ulimit -n`."
      - alert: FolkmootLimitNear
        expr: >-
          max by (job, limit) (folkmoot_limit_usage_ratio{limit!="connections"}) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has used at least 80% of a limit: {{ $labels.limit }}."
          description: "`folkmoot doctor` names the client or prefix, and the remedy."
      - alert: FolkmootLimitReached
        expr: max by (job, limit) (folkmoot_limit_refusing) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} is refusing work at a limit: {{ $labels.limit }}."
          description: "`folkmoot doctor` names the client or prefix, and the remedy."
      - alert: FolkmootClientCredentialEnds
        expr: >-
          min by (job, limit) (folkmoot_limit_expiry_timestamp_seconds{limit!="server_certificate"})
          - time() < 21 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A token or certificate of a client of {{ $labels.job }} expires within three weeks."
          description: "`folkmoot doctor` names the client, and the remedy. If it names none, renew the certificate of Prometheus."
      - alert: FolkmootCertificateEnds
        expr: folkmoot_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }}, or its CA, expires within three weeks."
          description: "Run `folkmoot certs show`, then renew the certificate or replace the CA. No restart is needed."
      - alert: FolkmootCertificateReloadFailed
        expr: folkmoot_certificate_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot load its new certificate files."
          description: "Its log has the reason. It still uses the previous ones, but could not restart. Copy all three files again."
      - alert: FolkmootSlowTurns
        expr: >-
          increase(folkmoot_turn_duration_seconds_count[5m])
          - ignoring (le) increase(folkmoot_turn_duration_seconds_bucket{le="0.157772"}[5m]) > 3
          or increase(folkmoot_late_turns_total[5m]) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The event loop of {{ $labels.instance }} often stalls for over 150 ms."
          description: "Look for swapping, CPU throttling or a slow custom state machine."
      - alert: FolkmootSessionsLost
        expr: sum by (job) (increase(folkmoot_sessions_lost_total[10m])) > 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.job }} are losing sessions and locks."
          description: "`folkmoot explain NAME` shows why a lock was lost."
      - alert: FolkmootWatchersFallBehind
        expr: sum by (job) (increase(folkmoot_resyncs_total[10m])) > 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Watchers of {{ $labels.job }} repeatedly miss events."
          description: "`folkmoot status --sessions` shows which clients have a backlog."
      - alert: FolkmootResourceBroken
        expr: max by (job) (folkmoot_resources_broken) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A resource of {{ $labels.job }} is broken."
          description: "`folkmoot ls` shows which."
      - alert: FolkmootStatesDiffer
        expr: max by (job) (folkmoot_resources_differing) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A resource of {{ $labels.job }} differs between members."
          description: "`folkmoot doctor` names the resource and the member."
      - alert: FolkmootClockDrift
        expr: abs(folkmoot_time_seconds - timestamp(folkmoot_time_seconds)) > 2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from Prometheus by over 2 s."
          description: "Run NTP. Certificates and tokens expire by wall-clock time."
      # Every member reports all queues. `min` ignores the growing ages of one that is cut off.
      - alert: FolkmootJobsWaiting
        expr: min by (job) (folkmoot_oldest_job_age_seconds{state="ready"}) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A ready job of {{ $labels.job }} has waited for over 15 minutes."
          description: "Workers are missing, slow or blocked. `folkmoot doctor` names the queue."
      - alert: FolkmootJobRunsLong
        expr: min by (job) (folkmoot_oldest_job_age_seconds{state="running"}) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A job of {{ $labels.job }} has been running for over an hour."
          description: "`folkmoot doctor` names the queue. If the job hangs, use `folkmoot queue revoke`."
      - alert: FolkmootDeadLetters
        expr: max by (job) (folkmoot_jobs{state="dead"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A queue of {{ $labels.job }} has dead letters."
          description: "`folkmoot doctor` names the queue. Retry or discard them."
      - alert: FolkmootDeadLettersDropped
        expr: sum by (job) (increase(folkmoot_dead_letters_dropped_total[10m])) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A queue of {{ $labels.job }} is deleting its oldest dead letters."
          description: "The leader's log names it. Retry or discard them, or raise its `dead_letters` setting."
