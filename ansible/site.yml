# The whole: what is missing is installed, configured, started and made one cluster. A second run changes nothing.
- name: Redis nodes
  hosts: keyway_shards
  become: true
  roles:
    - redis_shard

- name: Metadata service
  hosts: keyway_meta
  become: true
  any_errors_fatal: true
  roles:
    - keyway_meta

- name: One cluster
  hosts: keyway_meta[0]
  become: true
  roles:
    - keyway_cluster

- name: Proxies
  hosts: keyway_proxies
  become: true
  roles:
    - keyway_proxy
    - role: keyway_address
      when: keyway_address | length > 0
