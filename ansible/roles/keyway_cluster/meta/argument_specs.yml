argument_specs:
  main:
    short_description: Create a cluster from the hosts in keyway_shards, and add new hosts to it
    options:
      keyway_rebalance:
        type: bool
        description: Migrate slots to new shards immediately.
      keyway_place_primaries:
        type: bool
        description: Fail over so that each host runs the primary of its first keyway_redis_shards.
