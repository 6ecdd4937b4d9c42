# Installs, configures and starts every component, and creates the cluster. Running it again changes nothing.
- name: Set up the Redis nodes
  hosts: keyway_shards
  become: true
  roles:
    - redis_shard

- name: Set up the metadata service
  hosts: keyway_meta
  become: true
  any_errors_fatal: true
  roles:
    - keyway_meta

- name: Create or extend the cluster
  hosts: keyway_meta[0]
  become: true
  roles:
    - keyway_cluster

- name: Set up the proxies
  hosts: keyway_proxies
  become: true
  roles:
    - keyway_proxy
    - role: keyway_address
      when: keyway_address | length > 0
