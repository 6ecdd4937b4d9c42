argument_specs:
  main:
    short_description: One cluster of the machines in keyway_shards; new ones join
    options:
      keyway_rebalance:
        type: bool
        description: Whether new shards get their share of the slots at once
