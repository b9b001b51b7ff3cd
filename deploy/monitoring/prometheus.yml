global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: starling
    # The nodes of `starling init` serve HTTPS on their own ports. Copy the CA from prod/admin/ca.pem.
    scheme: https
    tls_config: { ca_file: ca.pem }
    static_configs:
      - targets: ["192.0.2.1:7400", "192.0.2.2:7400", "192.0.2.3:7400"]
  - job_name: starling-gateway
    static_configs:
      # Each gateway's --metrics address, such as "app1:7481".
      - targets: []
  - job_name: starling-backup
    static_configs:
      # The node_exporter of each backup machine, such as "backup1:9100", unless another job scrapes it.
      - targets: []
