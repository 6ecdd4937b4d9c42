# Creates a cluster from the hosts in keyway_shards, and adds new hosts to it. Runs on one metadata node.

# Migrate slots to new shards immediately. If false, new shards stay empty until you run `keyway-cli rebalance`.
keyway_rebalance: true # noqa: var-naming[no-role-prefix]

# After site.yml and rolling_upgrade.yml, fail over so that each host runs the primary of its first keyway_redis_shards.
keyway_place_primaries: true # noqa: var-naming[no-role-prefix]
