# See docs/deploy/kubernetes.md.

image:
  # Build the Containerfile, push it to your registry, and put its name here.
  repository: keyway
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Replaces the prefix of all object names, which is derived from the release name.
fullnameOverride: ""
clusterDomain: cluster.local

# Lets an upgrade delete pods that have a volume. Remove their nodes with keyway-cli first.
allowScaleDown: false

auth:
  # A Secret with the keys client-password, cluster-password and meta-secret. If this is empty, the chart creates one.
  # Set it if you use `helm template` or a GitOps tool, which would generate new passwords on every run.
  existingSecret: ""
  # With false, every pod that can reach the proxies has full access to the data.
  requireClientPassword: true
  # Each is generated once if it is empty. The password of an external cluster is never generated.
  clientPassword: ""
  clusterPassword: ""
  metaSecret: ""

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

# proxy, meta, shards and setup also accept these Kubernetes fields: nodeSelector, tolerations, affinity,
# topologySpreadConstraints, priorityClassName, podAnnotations, podLabels, extraEnv, extraVolumes and extraVolumeMounts.
# `config` holds directives for the configuration file. A list repeats the directive.

proxy:
  replicas: 2
  # How long a terminating proxy keeps serving while it is removed from the Service.
  drainSeconds: 10
  # How long it then waits for open transactions, and again for requests in flight.
  shutdownSeconds: 10
  config:
    # The default, one per core of the host, ignores the pod's CPU limit.
    workers: 2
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
  # Pods that joined after the installation, as "ORDINAL": ID. Any other pod has the ID ORDINAL + 1.
  joined: {}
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
  # Overrides fields of `image`. Pin the tag to upgrade Keyway without restarting the Redis nodes.
  image: {}
  config:
    # Keep this well below the memory limit. Snapshots and replication need the rest.
    maxmemory: 1gb
    repl-backlog-size: 64mb
  # "preferred" or "required": whether the nodes of a shard must run on different hosts.
  antiAffinity: preferred
  storage:
    size: 8Gi
    className: ""
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {memory: 2Gi}

externalCluster:
  # HOST:PORT of the nodes of an existing Redis Cluster. If they are pods, give their headless Service.
  nodes: []

# The Job that creates or attaches the cluster, and adds new shards and replicas. It runs after each install and upgrade.
setup:
  enabled: true
  timeoutSeconds: 3600
  resources:
    requests: {cpu: 50m, memory: 32Mi}
    limits: {memory: 128Mi}
