# Upgrades the metadata nodes, then Redis and its module, then the proxies, one host at a time. Keyway's packages come
# from keyway_packages, or from apt if that is empty. The playbook stops if the cluster is unhealthy. Fix the problem and
# run it again to resume. See docs/operate/upgrades.md.
- name: Upgrade the metadata nodes
  hosts: keyway_meta
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  roles:
    - role: keyway_common
  tasks:
    - name: Check cluster health
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    # The package restarts the service. A leader transfers leadership before it exits.
    - name: Upgrade the metadata node
      ansible.builtin.include_role:
        name: keyway_common
        tasks_from: install
      vars:
        keyway_install: [keyway-cli, keyway-meta]
        keyway_upgrades: true

- name: Upgrade the Redis nodes
  hosts: keyway_shards
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  roles:
    - role: keyway_common
  tasks:
    - name: Check cluster health
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    - name: Upgrade the Keyway module and the server
      ansible.builtin.include_role:
        name: redis_shard
        tasks_from: upgrade
      vars:
        keyway_upgrades: true

- name: Upgrade the proxies
  hosts: keyway_proxies
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  roles:
    - role: keyway_common
  tasks:
    # The package runs a hot restart. If the running version is too old for that, it stops and starts the proxy.
    - name: Upgrade the proxy
      ansible.builtin.include_role:
        name: keyway_common
        tasks_from: install
      vars:
        keyway_install: [keyway-cli, keyway-proxy]
        keyway_upgrades: true

    # A failed hot restart leaves the old process serving. Trying again here stops the playbook, or resumes it.
    - name: Check that the proxy runs the installed binary
      ansible.builtin.shell: |
        set -e
        pid=$(systemctl show --value --property=MainPID keyway-proxy)
        [ "$pid" = 0 ] || [ "/proc/$pid/exe" -ef /usr/bin/keyway-proxy ] || /usr/bin/keyway-proxy --upgrade "$pid"
      register: keyway_hot_restart
      changed_when: keyway_hot_restart.stdout | length > 0

    - name: Wait for the proxy to accept connections
      ansible.builtin.wait_for:
        host: "{{ keyway_ip }}"
        port: "{{ keyway_proxy_port }}"
        timeout: 30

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
