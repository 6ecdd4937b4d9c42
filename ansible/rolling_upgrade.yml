# Brings in the packages of this machine (or of the repository), and newer ones of Redis, one host after the other. Each
# step waits until the whole is well again; it stops where it is not, and goes on when it is started again.
- name: Metadata service
  hosts: keyway_meta
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  roles:
    - role: keyway_common
  tasks:
    - name: Check the whole
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    # A leader hands its leadership on when it ends.
    - name: Upgrade the metadata node
      ansible.builtin.include_role:
        name: keyway_common
        tasks_from: install
      vars:
        keyway_install: [keyway-cli, keyway-meta]
        keyway_upgrades: true

- name: Redis nodes
  hosts: keyway_shards
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  roles:
    - role: keyway_common
  tasks:
    - name: Check the whole
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    - name: Upgrade keyway-cli
      ansible.builtin.include_role:
        name: keyway_common
        tasks_from: install
      vars:
        keyway_install: [keyway-cli]
        keyway_upgrades: true

    - name: See whether there is a newer Redis
      ansible.builtin.apt:
        name: redis-server
        state: latest # noqa: package-latest
        update_cache: true
      check_mode: true
      register: keyway_newer

    - name: Give the shard to a replica # noqa: no-handler
      ansible.builtin.include_role:
        name: redis_shard
        tasks_from: hand_on
      when: keyway_newer is changed

    - name: Upgrade Redis # noqa: no-handler
      ansible.builtin.apt:
        name: [redis-server, redis-tools]
        state: latest # noqa: package-latest
      when: keyway_newer is changed

- name: Proxies
  hosts: keyway_proxies
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  roles:
    - role: keyway_common
  tasks:
    # Its clients finish what is on its way, and connect again.
    - name: Upgrade the proxy
      ansible.builtin.include_role:
        name: keyway_common
        tasks_from: install
      vars:
        keyway_install: [keyway-cli, keyway-proxy]
        keyway_upgrades: true

    - name: Wait until it serves
      ansible.builtin.wait_for:
        host: "{{ keyway_ip }}"
        port: "{{ keyway_proxy_port }}"
        timeout: 30

- name: Is all well
  hosts: keyway_meta[0]
  become: true
  gather_facts: false
  tasks:
    - name: Check the whole
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check
