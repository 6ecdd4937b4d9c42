# Installs and configures a Redis node. The defaults suit persistent data. For a cache, change eviction and persistence.

# Shard number. A primary and its replicas have the same number.
keyway_shard: ""

# Memory limit. The default is 60% of RAM, which leaves room for forks and buffers.
# "0" removes the limit, so the kernel may OOM-kill Redis.
redis_maxmemory: "{{ (redis_room.stdout_lines[0] | int * 0.6) | int }}mb"
# Any other policy can evict the keys of queues, locks and rate limiters when memory is full.
redis_maxmemory_policy: noeviction

redis_appendonly: true
redis_appendfsync: everysec

# Install and load the Keyway module, which cross-slot writes require. Changing this restarts the nodes one at a time.
# Before you turn it off in a running cluster, see docs/deploy/module.md.
redis_keyway_module: true

# Additional redis.conf directives, as a mapping of names to values.
redis_settings: {}
