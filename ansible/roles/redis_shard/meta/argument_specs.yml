argument_specs:
  main:
    short_description: A Redis node of a shard
    options:
      keyway_shard:
        type: int
        description: Number of its shard; machines with the same number are its primary and replicas
        required: true
      redis_maxmemory:
        type: str
        description: Limit of its data; three fifths of the memory by default
      redis_maxmemory_policy:
        type: str
        description: What it does when that is reached
      redis_appendonly:
        type: bool
        description: Whether it writes what it does to its disk
      redis_appendfsync:
        type: str
        description: How often that reaches the disk
      redis_settings:
        type: dict
        description: Further directives of redis.conf
