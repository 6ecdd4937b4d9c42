# Makes one cluster of the machines in keyway_shards, and brings in those that are new. Runs on one metadata node.

# Whether new shards get their share of the slots at once.
keyway_rebalance: true
