# Upgrades the metadata nodes, then Redis and its module, then the proxies, one host at a time. The new version comes
# from keyway_archive or keyway_packages, or from apt if both are empty. The playbook stops if the cluster is unhealthy. Fix
# the problem and run it again to resume. See docs/operate/upgrades.md.
- name: Check that the new version supports the cluster's settings
  hosts: keyway_meta:keyway_shards:keyway_proxies
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    keyway_upgrades: true
  roles:
    - role: keyway_common
  tasks:
    - name: Check the running release
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check_release

    - name: Check for removed settings and features
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check_removed

    - name: Check the client password
      ansible.builtin.include_role:
        name: keyway_proxy
        tasks_from: check_password
      when: "'keyway_proxies' in group_names"

    - name: Choose the order of the metadata nodes
      ansible.builtin.include_role:
        name: keyway_meta
        tasks_from: upgrade_order
      when: "'keyway_meta' in group_names"

# The leader goes last, so that leadership moves only once, and to an upgraded node.
- name: Upgrade the metadata nodes
  hosts: keyway_meta_early:keyway_meta
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  vars:
    keyway_upgrades: true
  roles:
    - role: keyway_common
  tasks:
    - name: Check cluster health
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    # A leader transfers leadership before it exits.
    - name: Upgrade the metadata node
      ansible.builtin.include_role:
        name: keyway_meta
        tasks_from: upgrade

- name: Upgrade the Redis nodes
  hosts: keyway_shards
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  vars:
    keyway_upgrades: true
  roles:
    - role: keyway_common
  tasks:
    - name: Check cluster health
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    - name: Upgrade the Keyway module and the server
      ansible.builtin.include_role:
        name: keyway_redis
        tasks_from: upgrade

- name: Upgrade the proxies
  hosts: keyway_proxies
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  vars:
    keyway_upgrades: true
  roles:
    - role: keyway_common
  tasks:
    # Uses a hot restart. Drains the proxy instead if keyway_proxy_hot_restart is false.
    - name: Upgrade the proxy
      ansible.builtin.include_role:
        name: keyway_proxy
        tasks_from: upgrade

- name: Upgrade the follower of the backup log
  hosts: keyway_meta:keyway_shards:keyway_proxies
  become: true
  gather_facts: false
  tasks:
    - name: Restart the follower
      ansible.builtin.include_role:
        name: keyway_operations
        tasks_from: upgrade_log

- name: Verify that the cluster is healthy
  hosts: keyway_meta[0]
  become: true
  gather_facts: false
  tasks:
    - name: Check cluster health
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    - name: Place the primaries
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: place_primaries
