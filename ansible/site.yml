# Installs, configures and starts every component, and creates the cluster. Running it again changes nothing.
- name: Set up the Redis nodes
  hosts: keyway_shards
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - role: keyway_redis
      tags: [keyway_redis]

- name: Set up the metadata service
  hosts: keyway_meta
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - role: keyway_meta
      tags: [keyway_meta]

- name: Create or extend the cluster
  hosts: keyway_meta
  become: true
  gather_facts: false
  any_errors_fatal: true
  pre_tasks:
    - name: Choose a metadata host
      ansible.builtin.import_role:
        name: keyway_common
        tasks_from: choose_host
      tags: [always]
  roles:
    - role: keyway_cluster
      tags: [keyway_cluster]

- name: Set up the proxies
  hosts: keyway_proxies
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - role: keyway_proxy
      tags: [keyway_proxy]
    - role: keyway_address
      when: keyway_address | length > 0
      tags: [keyway_address]

- name: Set up keyway-cli, backups and Prometheus
  hosts: keyway_meta:keyway_shards:keyway_proxies
  become: true
  gather_facts: false
  roles:
    - role: keyway_operations
      tags: [keyway_operations, keyway_configure]
