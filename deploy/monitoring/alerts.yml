# Alerts for Prometheus; see docs/monitoring.md. Each cluster is a job whose name begins with folkmoot.
groups:
  - name: folkmoot
    rules:
      - alert: FolkmootNoLeader
        expr: max by (job) (folkmoot_is_leader or 0 * up{job=~"folkmoot.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No server of {{ $labels.job }} says that it leads."
          description: "Start a majority of the voters, and let them reach each other. If all seem down, look at Prometheus' own certificate and right first."
      - alert: FolkmootAllDrained
        expr: min by (job) (folkmoot_is_drained) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "All servers of {{ $labels.job }} that are up are drained."
          description: "No client gets a session: `folkmoot drain N --undo`."
      - alert: FolkmootServerDown
        expr: up{job=~"folkmoot.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gives no metrics."
          description: "Start it. If it runs, Prometheus' list of targets says what fails."
      - alert: FolkmootMemberAway
        expr: folkmoot_member_silence_seconds > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The leader does not hear from member {{ $labels.member }}."
          description: "Start it, mend its network, or replace it. The next failure may cost the majority."
      - alert: FolkmootManyElections
        expr: max by (job) (delta(folkmoot_term[15m])) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }} changes again and again."
          description: "Look for a slow disk, a busy machine or lost packets."
      - alert: FolkmootDiskWillFill
        expr: predict_linear(folkmoot_disk_free_bytes[1h], 8 * 3600) < folkmoot_disk_reserve_bytes
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within 8 hours."
          description: "Find what grows, or enlarge the disk."
      - alert: FolkmootDiskLow
        expr: folkmoot_disk_low == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full."
          description: "Free some space. A leader refuses writes until then."
      - alert: FolkmootMemoryLow
        expr: folkmoot_memory_low == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has little memory left."
          description: "Delete data, or give it more. A leader refuses writes until then."
      - alert: FolkmootManyConnections
        expr: folkmoot_connections / folkmoot_connections_limit > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will soon refuse clients."
          description: "Raise `limits.connections_max` and `ulimit -n`."
      - alert: FolkmootCertificateEnds
        expr: folkmoot_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }}, or an authority, ends within three weeks."
          description: "`folkmoot certs show` says which. Issue it again, or change the authority. No restart is needed."
      - alert: FolkmootSlowTurns
        expr: >-
          increase(folkmoot_turn_duration_seconds_count[5m])
          - ignoring (le) increase(folkmoot_turn_duration_seconds_bucket{le="0.157772"}[5m]) > 3
          or increase(folkmoot_late_turns_total[5m]) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The loop of {{ $labels.instance }} is held up for over 150 ms again and again."
          description: "Look for swapping, a limit on its processor, or a slow machine of your own."
      - alert: FolkmootSessionsLost
        expr: sum by (job) (increase(folkmoot_sessions_lost_total[10m])) > 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.job }} lose their sessions, and their locks with them."
          description: "`folkmoot explain NAME` says why a lock was lost."
      - alert: FolkmootWatchersFallBehind
        expr: sum by (job) (increase(folkmoot_resyncs_total[10m])) > 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Watchers of {{ $labels.job }} miss events again and again."
          description: "`folkmoot status --sessions` shows for whom events wait."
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
          summary: "A resource of {{ $labels.job }} is not the same on all members."
          description: "`folkmoot doctor` shows which, and where."
      - alert: FolkmootClockDrift
        expr: abs(folkmoot_time_seconds - timestamp(folkmoot_time_seconds)) > 2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is over 2 s off Prometheus' own."
          description: "Run NTP. Certificates and tokens end by the time of day."
