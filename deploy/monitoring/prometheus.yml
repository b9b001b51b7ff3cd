global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: starling
    static_configs:
      # Each node's `http.listen` address.
      - targets: ["192.0.2.1:7480", "192.0.2.2:7480", "192.0.2.3:7480"]
