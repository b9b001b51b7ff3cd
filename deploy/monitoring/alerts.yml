groups:
  - name: starling
    rules:
      - alert: StarlingNodeDown
        expr: up{job="starling"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not responding to scrapes. Check its log."
      # Service discovery drops a deleted pod's `up` series, so only its peers can report it. The average keeps the
      # alert firing while a crash-looping node comes back for a few seconds at a time.
      - alert: StarlingMemberUnreachable
        expr: avg_over_time((max by (job) (starling_members_unreachable) > bool 0)[5m:15s]) > 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A member is missing or unreachable. Run `starling status` to see which one."
      # Grouped by node name, because a replaced pod has a new `instance` label.
      - alert: StarlingNodeRestarting
        expr: >-
          resets((min by (job, node) (
            starling_uptime_seconds * on (job, instance) group_left (node) starling_node_info
          ))[30m:15s]) >= 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} has restarted at least 3 times in 30 minutes. Check its log."
      - alert: StarlingNotScraped
        expr: absent(up{job="starling"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "There is no scrape job named starling. Rename your job, or change the name in these rules."
      - alert: StarlingNodeNotReady
        expr: starling_ready == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready. Request /ready for the reason."
      - alert: StarlingQuorumLost
        expr: starling_slots_without_quorum > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has lost quorum for {{ $value }} slots. Bring the other nodes back up."
      - alert: StarlingQuorumFailures
        expr: >-
          sum without (operation) (rate(starling_quorum_failures_total[5m]))
          > 0.01 * sum without (operation, result) (rate(starling_requests_total[5m]))
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is failing more than 1 % of requests because too few replicas reply."
      - alert: StarlingOverloaded
        expr: sum without (operation, result) (rate(starling_requests_total{result="overloaded"}[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is overloaded and rejecting requests. Add nodes."
      - alert: StarlingSlowRequests
        expr: >-
          histogram_quantile(0.99, rate(starling_request_duration_seconds_bucket{operation=~"get|put"}[5m]))
          > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a p99 latency above 250 ms for {{ $labels.operation }} requests."
      - alert: StarlingSlowDisk
        expr: >-
          starling_disk_slow == 1
          or rate(starling_log_sync_seconds_total[5m]) / rate(starling_log_syncs_total[5m]) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes more than 100 ms to sync its log. Check its disk."
      - alert: StarlingSlowLink
        expr: starling_peer_round_trip_seconds > 0.4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has round trips of more than 400 ms to {{ $labels.peer }}. Check the network."
      - alert: StarlingGcBehind
        expr: starling_gc_lag_seconds > 900 or sum by (job) (starling_tombstones_blocked) > 1e6
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.instance "The cluster" }} is not removing deleted and expired keys in time. Run `starling status`.'
      - alert: StarlingRepairStalled
        expr: starling_repair_debt_keys > 0 and delta(starling_repair_debt_keys[15m]) >= 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a repair backlog that is not shrinking."
      - alert: StarlingRingChangeStalled
        expr: >-
          starling_ring_changing == 1
          and on (job) sum by (job) (changes(starling_slots_synchronising[15m])) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is in a stalled ring change. Run `starling status` to see what it is waiting for."
      - alert: StarlingDiskFilling
        expr: predict_linear(starling_disk_free_bytes[1h], 6 * 3600) < starling_disk_free_floor_bytes
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is on course to fill its disk and reject writes within six hours. Free some space."
      - alert: StarlingDiskFull
        expr: starling_disk_refuses_writes == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is rejecting writes because its disk is full. Free some space."
      - alert: StarlingDiskDamaged
        expr: increase(starling_disk_damaged_records_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found corrupt records. If it happens again, replace the disk."
      - alert: StarlingClockOff
        expr: abs(starling_clock_offset_seconds) > 0.5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a clock offset of more than 500 ms. Check NTP."
      - alert: StarlingTimeUnknown
        expr: starling_time_unknown == 1 or starling_time_disputes > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses values with a TTL, because the clocks disagree. Check NTP."
      - alert: StarlingCertificateEnding
        expr: starling_certificate_remaining_seconds < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a certificate that expires in {{ $value | humanizeDuration }}."
      - alert: StarlingReloadFailed
        expr: starling_reload_errors > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejected a changed file, and would fail to restart. Run `starling status` for the error."
      - alert: StarlingGatewayDown
        expr: up{job="starling-gateway"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The gateway {{ $labels.instance }} is not responding to scrapes. Check its log."
      # The last three codes are those of an expired or revoked certificate or token.
      - alert: StarlingRedisCommandsFailing
        expr: >-
          rate(starling_redis_errors_total{code=~"TRYAGAIN|NOTAPPLIED|UNKNOWN|NOPERM|NOAUTH|WRONGPASS"}[5m])
          > ignoring (code) group_left 0.01 * sum without (command) (rate(starling_redis_commands_total[5m]))
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is failing more than 1 % of Redis commands with {{ $labels.code }}."
      - alert: StarlingGatewayHttpFailing
        expr: >-
          sum without (protocol) (rate(starling_http_responses_total{job="starling-gateway", code=~"401|403|5.."}[5m]))
          > ignoring (code) group_left 0.01 * sum without (protocol, code) (rate(starling_http_responses_total[5m]))
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The gateway {{ $labels.instance }} is failing more than 1 % of HTTP requests with status {{ $labels.code }}."
      # The range keeps the alert working when the backup machine is gone, and its series with it.
      - alert: StarlingBackupTooOld
        expr: time() - max_over_time(starling_backup_last_success_timestamp_seconds[30d]) > 30 * 3600
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no backup from the last 30 hours in {{ $labels.directory }}. Check the job's log."
