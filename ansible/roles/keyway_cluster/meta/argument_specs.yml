argument_specs:
  main:
    short_description: Create a cluster from the hosts in keyway_shards, and add new hosts to it
    options:
      keyway_rebalance:
        type: bool
        description: Migrate slots to new shards immediately.
