# Brings the keys of a single Redis here while its clients go on: ansible-playbook import.yml -e source=10.0.0.5:6379
# With -e switch=yes the old Redis refuses writes at the end: point its clients to Keyway then. See docs/migrate/from-redis.md.
# Further: source_password, source_user, source_tls, db (0), into (the same). Interrupted, the same command goes on.
- name: Import
  hosts: keyway_proxies[0]
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - role: keyway_common
  tasks:
    - name: Check from where
      ansible.builtin.assert:
        that: source | default('') | length > 0
        fail_msg: Name the Redis (-e source=10.0.0.5:6379)
        quiet: true

    - name: Check the whole
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    - name: Make a folder in which it remembers how far it is
      ansible.builtin.file:
        path: /var/cache/keyway
        state: directory
        mode: "0755"

    - name: Copy, catch up and compare
      ansible.builtin.command:
        cmd: >-
          keyway-cli import {{ source }} --db {{ db | default(0) }} --into {{ into | default(db | default(0)) }}
          --proxy {{ keyway_ip }}:{{ keyway_proxy_port }} {{ '--username ' ~ source_user if source_user is defined else '' }}
          {{ '--switch' if switch | default(false) | bool else '--no-follow' }}
          {{ '--tls-for proxy' if keyway_tls and not source_tls | default(false) | bool else '' }}
        chdir: /var/cache/keyway
      environment: "{{ keyway_cli_environment | combine({'KEYWAY_CLUSTER_PASSWORD': source_password | default('')}) }}"
      changed_when: true
