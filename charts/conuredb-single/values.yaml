pvc:
  size: 10Gi
  # If empty, the cluster's default storage class.
  storageClassName: ""
# The memory request and limit are 512Mi, unless you name either, or `config` sizes the cache, values, connections or watches.
# A node stays within its limit, which should be at least 256Mi (docs/SIZING.md). Without one, it plans for its request.
resources:
  requests: { cpu: 100m }

image:
  repository: conuredb/conuredb
  # If empty, the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Node settings, by their keys in docs/CONFIGURATION.md. Example:
#   config:
#     log_format: json
#     limits: { max_value_bytes: 1MiB }
config: {}

service:
  type: ClusterIP
  httpPort: 8081
  # Replaces httpPort when TLS is enabled.
  httpsPort: 8443
  raftPort: 7001
  # Used with etcd.enabled.
  etcdPort: 2379
  annotations: {}

# Serves the etcd v3 API on service.etcdPort, with the same users, certificates and NetworkPolicy clients as HTTP.
etcd:
  enabled: false

# The shared secret with which nodes authenticate each other: a Secret with the key `secret`. If empty, the chart
# generates one and keeps it. Set it if templates cannot query the cluster, as in Argo CD.
clusterSecret:
  existingSecret: ""

# HTTPS for clients and TLS between nodes: either a Secret with ca.crt, tls.crt and tls.key, or a cert-manager issuer:
#   issuerRef: { name: my-ca, kind: ClusterIssuer }
tls:
  existingSecret: ""
  issuerRef: {}
  # For migrating a running cluster to TLS: nodes accept peers with and without TLS, and clients can use both ports.
  mixed: false

# Clients need credentials. Unless you name one of these Secrets, the chart generates an admin token, in the Secret
# RELEASE-conuredb-admin-token, and keeps it.
auth:
  # true gives every pod full access while there are no users. A release that runs without credentials must set this to be
  # upgraded; false then closes it.
  open: null
  # A Secret with the key `token`, which grants full access. The chart's own Jobs use it. Set it if templates cannot query the
  # cluster, as in Argo CD.
  adminTokenSecret: ""
  # A Secret, and its key, with the password of the admin `root`, whom a cluster without users creates. Without an admin token,
  # the chart's Jobs log in with it.
  rootPasswordSecret: ""
  rootPasswordKey: password

security:
  runAsNonRoot: true
  runAsUser: 10001
  fsGroup: 10001

podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}

# The clients that may connect to the nodes, as the `from` list of a NetworkPolicy. Example:
#   clients: [{ podSelector: { matchLabels: { app: shop } } }]
# If the list is empty, any client may connect, and only the Raft port is restricted to the nodes.
networkPolicy:
  enabled: false
  clients: []

# Both need the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  # A Secret whose key `token` holds the token of a user with the `monitor` permission. If empty, a generated admin token is used.
  tokenSecret: ""
  labels: {}
prometheusRule:
  enabled: false
  labels: {}

# Continuous backup, such as `location: s3://acme/prod`. Other settings go in `config.backup`.
continuousBackup:
  location: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecret: ""
  # Restore the newest state if all volumes are empty.
  restoreIfEmpty: false

# Encryption of volumes and backups: a Secret whose key `key` holds the key file.
encryption:
  keySecret: ""

# Scheduled backups to a dedicated volume, such as `schedule: "0 3 * * *"`. The latest `keep` backups are retained.
backup:
  schedule: ""
  keep: 7
  # The file that restore.sh restores unless it is given one. If empty, the latest.
  restore: ""
  pvc:
    size: 10Gi
    storageClassName: ""

# The cluster's DNS domain, for the names in the certificate of tls.issuerRef.
clusterDomain: cluster.local

# The base name of all objects. If empty, it is derived from the release name.
fullnameOverride: ""
