# See docs/kubernetes.md. NAME stands for the name of the servers' StatefulSet.

image:
  # Required. No image is published: build the Dockerfile and push it to your registry.
  repository: ""
  tag: "" # defaults to the chart's appVersion
  digest: "" # sha256:...; overrides the tag
  pullPolicy: ""
imagePullSecrets: []

# Sets NAME. The default is the release name, prefixed with "folkmoot-" if needed.
fullnameOverride: ""
# Makes member names fully qualified. If empty, they end in ".svc", which works in any domain.
clusterDomain: ""
# Set this if the pods' primary addresses are IPv6. The servers and the gateway then listen on IPv6.
ipv6: false

# Use 3 or 5, or 1 for development. Before lowering it, run `folkmoot member remove`.
# With 2, the quorum needs both, so the disruption budget blocks `kubectl drain`.
replicas: 3
# A restarted server stays unready for this long, so that DNS caches expire before the next stops.
dnsCacheSeconds: 30
# No CPU limit, because throttling causes elections. Raise the memory limit with the request.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 1Gi }
# Kubernetes does not allow these to change after installation. To enlarge a volume, edit its claim.
persistence:
  size: 10Gi
  storageClass: ""

# Server settings from docs/configuration.md, such as `raft: { election_timeout_s: 1s }`.
# The chart checks their names, types and numeric ranges. The server checks the range of a string
# such as `5s`, and rules between settings, at startup.
config: {}
# Custom state machines, as MODULE:CLASS. The image must contain them.
machines: []
logLevel: info
# Enables encryption at rest. The secret holds a keyring under the key "cluster.keys".
keyringSecret: ""

tls:
  # If false, every pod that can reach the servers has full access.
  enabled: true
  # Each secret holds ca.crt, tls.crt and tls.key.
  secretName: "" # defaults to NAME-tls
  certManager:
    # Have cert-manager create and renew all TLS secrets.
    enabled: false
    # An issuer that allows URI names and provides ca.crt. If empty, the chart creates a CA.
    # Moving to an issuer with another CA needs downtime, which the chart cannot detect: see
    # "Changes that the chart refuses" in docs/kubernetes.md.
    issuerRef: {}
    # The cluster name in certificates and tokens. Defaults to NAME.NAMESPACE.
    clusterName: ""
    duration: 2160h
    renewBefore: 720h # shorter than duration; an alert fires at 21 days
    # Each of these applications gets the secret NAME-client-APPLICATION-tls.
    clients: []

# A pod for `kubectl exec`. Anyone who can exec into it is an administrator.
admin:
  enabled: true
  secretName: "" # defaults to NAME-admin-tls
  resources:
    requests: { cpu: 10m, memory: 64Mi }
    limits: { memory: 1Gi }

# The HTTP gateway, as a Deployment behind the service NAME-gateway, on port 7480.
# Without tls.enabled, it serves plain HTTP and needs no token.
gateway:
  enabled: false
  replicas: 2
  # Applies if tls.enabled. If false, tokens cross the network unencrypted: use it with a service mesh.
  https: true
  secretName: "" # holds tls.crt and tls.key for the service's names; defaults to NAME-gateway-tls
  allowedHosts: [] # names besides the service's, such as that of an ingress
  allowedOrigins: [] # of web pages
  maxTtlSeconds: 30
  resources:
    requests: { cpu: 100m, memory: 128Mi }
    # With all 8,192 HTTPS connections open, a gateway needs about 600Mi, or 3.5Gi under attack.
    limits: { memory: 512Mi }
  service:
    annotations: {}

backup:
  enabled: false
  schedule: "17 2 * * *"
  timeZone: Etc/UTC
  keep: 14 # the number of backups
  encryptFor: "" # a public key from `folkmoot keyring show`
  # A certificate for the client "backup". With access control, also run
  # `folkmoot access allow backup '*' admin`.
  secretName: "" # defaults to NAME-backup-tls
  # If empty, the chart creates the claim NAME-backup and keeps it on uninstall.
  existingClaim: ""
  size: 20Gi
  storageClass: ""
  resources:
    requests: { cpu: 100m, memory: 128Mi }
    limits: { memory: 1Gi }

restore:
  # Install from this file on the backup volume. Only one server runs until you unset it.
  file: ""
  after: 0 # the last log index of the cluster that this one replaces
  noSuccessor: false # instead of `after`, for a copy that replaces no cluster
  bump: 1000000000 # see docs/backup.md
  keyringSecret: "" # the keyring for backup.encryptFor, under the key "cluster.keys"

# These two need the Prometheus Operator. Set the labels that your Prometheus selects.
serviceMonitor:
  enabled: false
  labels: {}
  interval: 15s
  # A certificate for the client "prometheus". With access control, also run
  # `folkmoot access allow prometheus folkmoot/metrics read`.
  secretName: "" # defaults to NAME-prometheus-tls
alerts:
  enabled: false
  labels: {}
  disabled: [] # alert names

# The service that clients connect to first, and the headless service that names each server.
service:
  annotations: {}
membersService:
  annotations: {}

networkPolicy:
  enabled: true
  # NetworkPolicy peers that may use the client port and the gateway. Empty allows all.
  # The chart's own pods can always use the client port.
  clients: []
  # The only namespace that may use the admin port.
  monitoringNamespace: monitoring
podDisruptionBudget:
  enabled: true

# Placement of the servers: "required" or "preferred".
spread:
  nodes: required
  zones: preferred
# Adds to `spread`. nodeAffinity applies to all pods, the other kinds only to the servers.
affinity: {}

# For all objects and pods, but not selectors or data volume claims. A change restarts the pods.
commonLabels: {}

# For the servers only.
podLabels: {}
podAnnotations: {}
priorityClassName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# For all pods. The defaults meet the "restricted" Pod Security Standard.
serviceAccount:
  name: "" # an existing account; its token is not mounted
nodeSelector: {}
tolerations: []
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 7400
  runAsGroup: 7400
  fsGroup: 7400
  fsGroupChangePolicy: OnRootMismatch # otherwise each start makes the data group-readable
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
