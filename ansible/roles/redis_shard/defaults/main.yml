# One Redis node. What stands here is for data that matters; a cache wants other values.

# Which shard the machine belongs to: a number, the same for a primary and its replicas.
keyway_shard: ""

# Leave a third of the machine's memory to forks and buffers. "0": no limit, and at the end the kernel kills Redis.
redis_maxmemory: "{{ (redis_room.stdout_lines[0] | int * 0.6) | int }}mb"
# With another policy than noeviction queues, locks and limiters lose keys when memory is full.
redis_maxmemory_policy: noeviction

redis_appendonly: true
redis_appendfsync: everysec

# Further lines of redis.conf: name and value.
redis_settings: {}
