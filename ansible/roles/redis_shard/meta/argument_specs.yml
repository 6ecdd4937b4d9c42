argument_specs:
  main:
    short_description: Install and configure a Redis node
    options:
      keyway_shard:
        type: int
        description: Shard number. A primary and its replicas have the same number.
        required: true
      redis_maxmemory:
        type: str
        description: Value of maxmemory. The default is 60% of RAM.
      redis_maxmemory_policy:
        type: str
        description: Eviction policy that applies when maxmemory is reached.
      redis_appendonly:
        type: bool
        description: Enable the append-only file (AOF).
      redis_appendfsync:
        type: str
        description: How often to fsync the AOF (always, everysec or no).
      redis_keyway_module:
        type: bool
        description: Install and load the Keyway module, which cross-slot writes require.
      redis_settings:
        type: dict
        description: Additional redis.conf directives.
