# Six hosts that run three shards with one replica each, three metadata nodes and two proxies.
# Copy this file to inventory.yml. A host can be in several groups. The hosts connect to each other at `ansible_host`.
# If they must use a different address than Ansible does, also set `keyway_ip` for each host.
all:
  vars:
    # In production, store these in Ansible Vault: ansible-vault encrypt_string
    keyway_meta_secret: "{{ lookup('env', 'KEYWAY_META_SECRET') }}"
    keyway_cluster_password: "{{ lookup('env', 'KEYWAY_CLUSTER_PASSWORD') }}"
    keyway_requirepass: "{{ lookup('env', 'KEYWAY_REQUIREPASS') }}"
    # Optional virtual IP for applications. keepalived assigns it to a healthy proxy.
    # keyway_address: 10.0.0.10
    # Optional directory with TLS certificates. Set it before the first run. See docs/deploy/ansible.md.
    # keyway_tls: "{{ lookup('env', 'HOME') }}/keyway-tls"

  hosts:
    one: { ansible_host: 10.0.0.11 }
    two: { ansible_host: 10.0.0.12 }
    three: { ansible_host: 10.0.0.13 }
    four: { ansible_host: 10.0.0.14 }
    five: { ansible_host: 10.0.0.15 }
    six: { ansible_host: 10.0.0.16 }

  children:
    # Hosts with the same keyway_shard form one shard. The first one listed is the initial primary.
    keyway_shards:
      hosts:
        one: { keyway_shard: 1 }
        two: { keyway_shard: 2 }
        three: { keyway_shard: 3 }
        four: { keyway_shard: 1 }
        five: { keyway_shard: 2 }
        six: { keyway_shard: 3 }

    # Use three or five hosts. Never reuse an ID: a host that has lost its disk needs a new one.
    keyway_meta:
      hosts:
        one: { keyway_meta_id: 1 }
        two: { keyway_meta_id: 2 }
        three: { keyway_meta_id: 3 }

    # Prefer dedicated hosts. If a primary and a proxy fail together, the failover takes about 1.4s longer.
    keyway_proxies:
      hosts:
        four:
        five:
