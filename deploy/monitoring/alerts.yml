groups:
  - name: starling
    rules:
      - alert: StarlingNodeDown
        expr: up{job="starling"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer. Read its log."
      # Service discovery drops a deleted pod's `up` series, so only its peers can report it. The average keeps the
      # alert firing while a crash-looping node comes back for a few seconds at a time.
      - alert: StarlingMemberUnreachable
        expr: avg_over_time((max by (job) (starling_members_unreachable) > bool 0)[5m:15s]) > 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A member is missing or unreachable. `starling status` shows which."
      # By node name, because a replaced pod has a new `instance` label.
      - alert: StarlingNodeRestarting
        expr: >-
          resets((min by (job, node) (
            starling_uptime_seconds * on (job, instance) group_left (node) starling_node_info
          ))[30m:15s]) >= 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} has restarted at least 3 times in 30 minutes. Read its log."
      - alert: StarlingNotScraped
        expr: absent(up{job="starling"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No job is named starling. Name it so, or change the name in these rules."
      - alert: StarlingNodeNotReady
        expr: starling_ready == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready. /ready says why."
      - alert: StarlingQuorumLost
        expr: starling_slots_without_quorum > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reaches no majority for {{ $value }} slots. Start the other nodes."
      - alert: StarlingQuorumFailures
        expr: >-
          sum without (operation) (rate(starling_quorum_failures_total[5m]))
          > 0.01 * sum without (operation, result) (rate(starling_requests_total[5m]))
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} fails over 1 % of its requests for want of owners."
      - alert: StarlingOverloaded
        expr: sum without (operation, result) (rate(starling_requests_total{result="overloaded"}[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses requests as overloaded. Add nodes."
      - alert: StarlingSlowRequests
        expr: >-
          histogram_quantile(0.99, rate(starling_request_duration_seconds_bucket{operation=~"get|put"}[5m]))
          > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} takes over 250 ms for 1 % of {{ $labels.operation }} requests."
      - alert: StarlingRepairStalled
        expr: starling_repair_debt_keys > 0 and delta(starling_repair_debt_keys[15m]) >= 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has records to repair, and they do not become fewer."
      - alert: StarlingRingChangeStalled
        expr: >-
          starling_ring_changing == 1
          and on (job) sum by (job) (changes(starling_slots_synchronising[15m])) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} waits in a ring change. `starling status` says for what."
      - alert: StarlingDiskFilling
        expr: predict_linear(starling_disk_free_bytes[1h], 6 * 3600) < starling_disk_free_floor_bytes
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} will refuse writes within six hours. Make room."
      - alert: StarlingDiskFull
        expr: starling_disk_refuses_writes == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses writes. Make room."
      - alert: StarlingDiskDamaged
        expr: increase(starling_disk_damaged_records_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found damaged records. If it happens again, replace the disk."
      - alert: StarlingClockOff
        expr: abs(starling_clock_offset_seconds) > 0.5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a wrong clock. Check NTP."
      - alert: StarlingCertificateEnding
        expr: starling_certificate_remaining_seconds < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a certificate that ends in {{ $value | humanizeDuration }}."
      - alert: StarlingReloadFailed
        expr: starling_reload_errors > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a file that it could not start with. `starling status` says why."
