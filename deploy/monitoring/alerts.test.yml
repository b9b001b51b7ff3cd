# promtool test rules deploy/monitoring/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: a pod disappears from service discovery
    interval: 15s
    input_series:
      - { series: 'up{job="starling", instance="a"}', values: 1x80 }
      - { series: 'up{job="starling", instance="b"}', values: 1x20 stale }
      - { series: 'starling_members_unreachable{job="starling", instance="a"}', values: 0x20 1x60 }
    alert_rule_test:
      - { eval_time: 5m, alertname: StarlingMemberUnreachable }
      - { eval_time: 11m, alertname: StarlingNodeDown }
      - eval_time: 11m
        alertname: StarlingMemberUnreachable
        exp_alerts: &unreachable
          - exp_labels: { job: starling, severity: warning }
            exp_annotations: { summary: "A member is missing or unreachable. Run `starling status` to see which one." }

  - name: a pod in CrashLoopBackOff runs for one scrape every five minutes
    interval: 15s
    input_series:
      - { series: 'starling_members_unreachable{job="starling", instance="a"}', values: 1x19 0 1x19 0 1x19 }
    alert_rule_test:
      - { eval_time: 10m30s, alertname: StarlingMemberUnreachable, exp_alerts: *unreachable }

  - name: a node crashes every minute, and gets a new address once
    interval: 15s
    input_series:
      - { series: 'starling_uptime_seconds{job="starling", instance="a"}', values: 5+15x3 5+15x3 stale }
      - { series: 'starling_node_info{job="starling", instance="a", node="n1"}', values: 1x7 stale }
      - { series: 'starling_uptime_seconds{job="starling", instance="b"}', values: _x8 5+15x3 5+15x3 }
      - { series: 'starling_node_info{job="starling", instance="b", node="n1"}', values: _x8 1x7 }
    alert_rule_test:
      - { eval_time: 2m30s, alertname: StarlingNodeRestarting }
      - eval_time: 3m30s
        alertname: StarlingNodeRestarting
        exp_alerts:
          - exp_labels: { job: starling, node: n1, severity: warning }
            exp_annotations: { summary: "n1 has restarted at least 3 times in 30 minutes. Check its log." }

  - name: a rolling restart with a new build fires no alerts
    interval: 15s
    input_series:
      - { series: 'starling_members_unreachable{job="starling", instance="a"}', values: 0x20 1 1 0 1 1 0 1 1 0x20 }
      - { series: 'starling_uptime_seconds{job="starling", instance="b"}', values: 900+15x20 stale _ 5+15x25 }
      - { series: 'starling_node_info{job="starling", instance="b", node="n2", version="1"}', values: 1x20 stale }
      - { series: 'starling_node_info{job="starling", instance="b", node="n2", version="2"}', values: _x23 1x25 }
    promql_expr_test:
      - { eval_time: 12m, expr: 'count_over_time(ALERTS{alertname!="StarlingNotScraped"}[12m])' }

  - name: nodes respond, but have a slow disk, a slow link, a GC backlog or no time
    interval: 1m
    input_series:
      - { series: 'starling_log_sync_seconds_total{instance="a"}', values: 0+30x40 }
      - { series: 'starling_log_syncs_total{instance="a"}', values: 0+100x40 }
      - { series: 'starling_peer_round_trip_seconds{instance="a", peer="n2"}', values: 0.5x40 }
      - { series: 'starling_gc_lag_seconds{instance="a"}', values: 1000x40 }
      - { series: 'starling_time_unknown{instance="a"}', values: 1x40 }
    promql_expr_test:
      - eval_time: 35m
        expr: count(ALERTS{alertstate="firing", alertname=~"Starling(SlowDisk|SlowLink|GcBehind|TimeUnknown)"})
        exp_samples: [{ value: 4 }]

  - name: blocked tombstones add up over the nodes
    interval: 1m
    input_series:
      - { series: 'starling_tombstones_blocked{job="starling", instance="a"}', values: 600000x40 }
      - { series: 'starling_tombstones_blocked{job="starling", instance="b"}', values: 600000x40 }
    alert_rule_test:
      - eval_time: 35m
        alertname: StarlingGcBehind
        exp_alerts:
          - exp_labels: { job: starling, severity: warning }
            exp_annotations: { summary: "The cluster is not removing deleted and expired keys in time. Run `starling status`." }

  - name: gateways are down, fail their commands, or only return an application's own errors
    interval: 1m
    input_series:
      - { series: 'up{job="starling-gateway", instance="down"}', values: 0x20 1x20 }
      - { series: 'starling_redis_commands_total{instance="expired", command="get"}', values: 0+100x40 }
      - { series: 'starling_redis_errors_total{instance="expired", code="NOPERM"}', values: 0+100x20 2000x20 }
      - { series: 'starling_redis_commands_total{instance="well", command="get"}', values: 0+1000x40 }
      - { series: 'starling_redis_errors_total{instance="well", code="WRONGTYPE"}', values: 0+500x40 }
      - { series: 'starling_redis_errors_total{instance="well", code="TRYAGAIN"}', values: 0+1x40 }
      - series: 'starling_http_responses_total{job="starling-gateway", instance="http", protocol="http/1.1", code="503"}'
        values: 0+10x20 200x20
      - series: 'starling_http_responses_total{job="starling-gateway", instance="http", protocol="http/1.1", code="404"}'
        values: 0+90x40
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname, instance) (ALERTS{alertstate="firing", severity="critical"})
        exp_samples:
          - { labels: '{alertname="StarlingGatewayDown", instance="down"}', value: 1 }
          - { labels: '{alertname="StarlingRedisCommandsFailing", instance="expired"}', value: 1 }
          - { labels: '{alertname="StarlingGatewayHttpFailing", instance="http"}', value: 1 }
      - { eval_time: 35m, expr: 'ALERTS{severity="critical"}' }
