# See docs/deploy/kubernetes.md.

image:
  # Build deploy/Containerfile, push it to your registry, and put its name here.
  repository: keyway
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Replaces the prefix of all object names, which is derived from the release name.
fullnameOverride: ""
clusterDomain: cluster.local

# How long a terminating primary or metadata node keeps serving while no other pod can take its place.
handoverSeconds: 300

auth:
  # A Secret with the keys requirepass, cluster-password and meta-secret, and metrics-password for a PodMonitor.
  # If this is empty, the chart creates one.
  # Set it if you use `helm template` or a GitOps tool, which would generate new passwords on every run.
  existingSecret: ""
  # With false, protected mode is off, and every pod that can reach the proxies has full access to the data.
  requireClientPassword: true
  # Each is generated once if it is empty. The password of an external cluster is never generated.
  requirepass: ""
  clusterPassword: ""
  metaSecret: ""
  metricsPassword: ""
  # The read-only login for the status page. In an existing Secret, its key status-password is optional.
  statusPassword: ""
  # To change passwords, upgrade three times: with "accept", with "switch", and with "".
  rotation: ""

tls:
  # Encrypts all connections between the pods, which also authenticate each other. It cannot change after the installation.
  enabled: false
  # A Secret with ca.crt, tls.crt and tls.key, valid for servers and clients. If this is empty, the chart creates one.
  secretName: ""

# Only Keyway's own pods can reach the Redis and metadata nodes. Each list holds the `from` entries of a NetworkPolicy.
networkPolicy:
  enabled: true
  # Who can connect to the proxies. Empty allows everyone.
  clients: []
  # Who can reach the metrics and the status page. Empty allows everyone.
  monitors: []
  # Who else can reach every port, such as a host that runs keyway-cli.
  administrators: []

# Needs the Prometheus Operator.
podMonitor:
  enabled: false
  interval: 15s
  # The labels by which your Prometheus selects PodMonitors.
  labels: {}

# These apply to all pods, and meet the "restricted" Pod Security Standard.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# proxy, meta, shards, backup and setup also accept these Kubernetes fields: nodeSelector, tolerations, affinity,
# topologySpreadConstraints, priorityClassName, podAnnotations, podLabels, extraEnv, extraVolumes and extraVolumeMounts.
# `config` holds directives for the configuration file. A list repeats the directive.

proxy:
  replicas: 2
  # Overrides fields of `image`. Before a rollback to an older minor version, downgrade the proxies with this.
  image: {}
  # How long a terminating proxy keeps serving while it is removed from the Service.
  drainSeconds: 10
  # How long it then waits for each of these in turn: holders of connection locks, open transactions and requests in flight.
  shutdownSeconds: 10
  config:
    # The default, one per core of the host, ignores the pod's CPU limit.
    workers: 2
    # Clients get the order and atomicity of one server. With per-slot, both hold only within a slot, which is faster.
    # consistency: per-slot
  service:
    type: ClusterIP
    port: 7379
    annotations: {}
  sentinel:
    # Serves the Sentinel protocol on port 26379. Its clients connect to pod addresses, so they must run in the cluster.
    enabled: false
  tls:
    # A Secret with tls.crt and tls.key. If it is set, the client port accepts only TLS.
    secretName: ""
  resources:
    requests: {cpu: 500m, memory: 256Mi}
    limits: {memory: 1Gi}

meta:
  # 1, 3 or 5.
  replicas: 3
  config: {}
  # "preferred" or "required": whether the nodes must run on different hosts.
  antiAffinity: preferred
  storage:
    size: 2Gi
    # Empty selects the default storage class.
    className: ""
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 1Gi}

shards:
  # With false, set externalCluster.nodes.
  enabled: true
  count: 3
  # Replicas per shard, in addition to the primary.
  replicas: 1
  # Overrides fields of `image`. Pin the tag to install a patch release without restarting the Redis nodes.
  image: {}
  config:
    # Keep this well below the memory limit. Snapshots and replication need the rest.
    maxmemory: 1gb
  # With "required", the nodes of a shard run on different hosts, and a pod stays Pending while it has none.
  # Use "preferred" only for trials on one host, whose failure loses the primary and its replicas together.
  antiAffinity: required
  storage:
    size: 8Gi
    className: ""
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {memory: 2Gi}

externalCluster:
  # HOST:PORT of the nodes of an existing Redis Cluster. If they are pods, give their headless Service.
  # With the metadata service, every node must load the Keyway module.
  nodes: []

backup:
  enabled: false
  # In the format of a CronJob.
  schedule: "0 3 * * *"
  # How many backups to keep. The volume needs room for one more.
  keep: 7
  timeoutSeconds: 21600
  # A PersistentVolumeClaim for the backups. If this is empty, the chart creates one, and never deletes it.
  existingClaim: ""
  storage:
    size: 32Gi
    className: ""
  resources:
    requests: {cpu: 250m, memory: 128Mi}
    limits: {memory: 1Gi}

# The log for point-in-time recovery.
log:
  enabled: false
  # How long to keep restore points.
  keep: 7d
  # An rclone destination, such as s3:bucket/log, and a Secret whose key rclone.conf defines it.
  remote: ""
  rcloneSecret: ""
  # The log's directory on the volume. It is the release's name if this is empty.
  directory: ""
  # A PersistentVolumeClaim for the log. If this is empty, the chart creates one, and never deletes it.
  existingClaim: ""
  # A restore in this pod also needs room for twice the data.
  storage:
    size: 64Gi
    className: ""
  # There is no limit, because a restore in this pod needs the memory of a shard.
  resources:
    requests: {cpu: 250m, memory: 128Mi}

# The Job that creates or attaches the cluster, and adds new shards and replicas. It runs after each install and upgrade.
# The hooks that check upgrades and rollbacks use the same pod settings.
setup:
  enabled: true
  timeoutSeconds: 3600
  resources:
    requests: {cpu: 50m, memory: 32Mi}
    limits: {memory: 128Mi}
