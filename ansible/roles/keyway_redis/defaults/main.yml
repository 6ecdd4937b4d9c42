# Installs and configures the Redis or Valkey nodes of a host. The defaults suit persistent data. For a cache, change
# eviction and persistence. Some defaults fall back to a variable's earlier name, which has no keyway_ prefix.

# For one node on this host: its shard number. A primary and its replicas have the same number.
keyway_shard: "" # noqa: var-naming[no-role-prefix]

# For several nodes on this host: their shard numbers, starting with the shard whose primary it should run.
# The node of shard N listens on keyway_redis_port + N.
keyway_redis_shards: []

# Version of the server's package, such as "7.0.15", "8.1" or "5:7.0.15-1~deb12u7". apt is pinned to it, and
# rolling_upgrade.yml applies a change. If empty, new hosts get apt's default, and no playbook ever upgrades the server.
keyway_redis_version: ""

# Where to get a server that Debian lacks, such as Redis 8.8 or Valkey 9. Both sources need keyway_redis_version.
# An apt repository, as "URL SUITE COMPONENT", and a file on the control node with its ASCII-armored signing key.
keyway_redis_repository: ""
keyway_redis_repository_key: ""
# A directory on the control node that contains the .deb files.
keyway_redis_packages: ""

# Memory limit of each node. With "auto", the nodes share 60% of RAM, which leaves room for forks and buffers.
# "0" removes the limit, so the kernel may OOM-kill Redis.
keyway_redis_maxmemory: "{{ redis_maxmemory | default('auto') }}"
# Any other policy can evict the keys of queues, locks and rate limiters when memory is full.
keyway_redis_maxmemory_policy: "{{ redis_maxmemory_policy | default('noeviction') }}"

keyway_redis_appendonly: "{{ redis_appendonly | default(true) }}"
keyway_redis_appendfsync: "{{ redis_appendfsync | default('everysec') }}"

# Additional redis.conf directives, as a mapping of names to values.
keyway_redis_settings: "{{ redis_settings | default({}) }}"

# Set vm.overcommit_memory to 1, so that the kernel does not reject the forks for snapshots and replication.
keyway_redis_overcommit: true

# Let a playbook restart a primary that has no replica.
keyway_redis_downtime: "{{ downtime | default(false) }}"
