# promtool test rules deploy/monitoring/backup-alert.test.yml
rule_files: [alerts.yml]
# This test spans more than a day, which would be slow at the interval of the others.
evaluation_interval: 30m

tests:
  - name: backups succeed, fail, or lose their machine
    interval: 1h
    input_series:
      - { series: 'starling_backup_last_success_timestamp_seconds{instance="well"}', values: 1x23 86400x12 }
      - { series: 'starling_backup_last_success_timestamp_seconds{instance="failing"}', values: 1x36 }
      - { series: 'starling_backup_last_success_timestamp_seconds{instance="gone"}', values: 1x5 stale }
    promql_expr_test:
      - { eval_time: 29h, expr: 'ALERTS{alertname="StarlingBackupTooOld"}' }
      - eval_time: 32h
        expr: count by (instance) (ALERTS{alertstate="firing", alertname="StarlingBackupTooOld"})
        exp_samples: [{ labels: '{instance="failing"}', value: 1 }, { labels: '{instance="gone"}', value: 1 }]
