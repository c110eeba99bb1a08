# Chart values for a cluster with cert-manager and the Prometheus Operator.
image:
  repository: registry.example/folkmoot
replicas: 3
spread:
  zones: required
config:
  audit:
    directory: /var/lib/folkmoot/audit
    bytes_max: 100000000
tls:
  certManager:
    enabled: true
    clients: [app]
backup:
  enabled: true
serviceMonitor:
  enabled: true
  labels: { release: prometheus }
alerts:
  enabled: true
  labels: { release: prometheus }
