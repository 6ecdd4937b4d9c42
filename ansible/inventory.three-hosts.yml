# Three hosts that run three shards with one replica each, and a metadata node and a proxy on each host.
# Copy this file to inventory.yml. See inventory.example.yml for more comments.
all:
  vars:
    keyway_meta_secret: "{{ lookup('env', 'KEYWAY_META_SECRET') }}"
    keyway_cluster_password: "{{ lookup('env', 'KEYWAY_CLUSTER_PASSWORD') }}"
    keyway_requirepass: "{{ lookup('env', 'KEYWAY_REQUIREPASS') }}"
  # A host runs one node for each shard that it lists. It is the primary of the first, and a replica of the others.
  hosts:
    one: { ansible_host: 10.0.0.11, keyway_meta_id: 1, keyway_redis_shards: [1, 3] }
    two: { ansible_host: 10.0.0.12, keyway_meta_id: 2, keyway_redis_shards: [2, 1] }
    three: { ansible_host: 10.0.0.13, keyway_meta_id: 3, keyway_redis_shards: [3, 2] }
  children:
    keyway_shards: { hosts: { one: {}, two: {}, three: {} } }
    keyway_meta: { hosts: { one: {}, two: {}, three: {} } }
    keyway_proxies: { hosts: { one: {}, two: {}, three: {} } }
