# Three shards with a replica each, three metadata nodes and two proxies, on six machines. Copy it to inventory.yml.
# A machine may be in several groups. `ansible_host` is the address by which the machines reach each other; where that
# is another one than yours, add `keyway_ip`.
all:
  vars:
    # Better in a vault: ansible-vault encrypt_string
    keyway_secret: "{{ lookup('env', 'KEYWAY_SECRET') }}"
    keyway_redis_password: "{{ lookup('env', 'KEYWAY_CLUSTER_PASSWORD') }}"
    keyway_requirepass: "{{ lookup('env', 'KEYWAY_REQUIREPASS') }}"
    # One address for the applications, held by whichever proxy serves.
    # keyway_address: 10.0.0.10

  hosts:
    one: { ansible_host: 10.0.0.11 }
    two: { ansible_host: 10.0.0.12 }
    three: { ansible_host: 10.0.0.13 }
    four: { ansible_host: 10.0.0.14 }
    five: { ansible_host: 10.0.0.15 }
    six: { ansible_host: 10.0.0.16 }

  children:
    # The first machine of a shard is its first primary; who is it later the metadata service decides.
    keyway_shards:
      hosts:
        one: { keyway_shard: 1 }
        two: { keyway_shard: 2 }
        three: { keyway_shard: 3 }
        four: { keyway_shard: 1 }
        five: { keyway_shard: 2 }
        six: { keyway_shard: 3 }

    # Three or five. A number is for ever: a machine whose disk was lost gets a new one.
    keyway_meta:
      hosts:
        one: { keyway_meta_id: 1 }
        two: { keyway_meta_id: 2 }
        three: { keyway_meta_id: 3 }

    # Better on machines of their own: a primary that dies together with a proxy is replaced 1.4 s later.
    keyway_proxies:
      hosts:
        four:
        five:
