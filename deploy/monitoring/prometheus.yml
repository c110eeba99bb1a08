# Prometheus for a cluster with certificates; see docs/monitoring.md. Without them leave out
# `scheme` and `tls_config`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: folkmoot
    static_configs:
      - targets: ["10.0.0.1:7420", "10.0.0.2:7420", "10.0.0.3:7420"]
    scheme: https
    tls_config:
      server_name: folkmoot.internal # in the certificate of every server
      ca_file: certs/client-prometheus/ca.crt
      cert_file: certs/client-prometheus/tls.crt
      key_file: certs/client-prometheus/tls.key
