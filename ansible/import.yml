# Copies all databases from a standalone Redis server, which stays online:
#   ansible-playbook import.yml -e source=10.0.0.5:6379
# To cut over, add -e switch=yes. That makes the source read-only, so point its clients at Keyway afterward.
# Optional variables: source_user, keyway_source_password, source_tls, source_cacert, and db and into to copy only one database.
# To pass --overwrite when the import asks for it, add -e overwrite=yes.
# Put keyway_source_password in a file and pass -e @FILE, because other users can see your command line.
# If the import is interrupted, run the same command again to resume. See docs/migrate/from-redis.md.
- name: Import data from a Redis server
  hosts: keyway_proxies[0]
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - role: keyway_common
  tasks:
    - name: Check that 'source' is set
      ansible.builtin.assert:
        that: source | default('') | length > 0
        fail_msg: The variable 'source' is not set. Pass the Redis server to import from, as in `-e source=10.0.0.5:6379`.
        quiet: true

    - name: Check cluster health
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    - name: Create the directory for the import state
      ansible.builtin.file:
        path: /var/cache/keyway
        state: directory
        mode: "0755"

    - name: Import the data
      block:
        - name: Add the source's password to the credentials
          ansible.builtin.include_role:
            name: keyway_common
            tasks_from: credentials
          vars:
            keyway_common_imports: true

        - name: Copy and verify the keys
          ansible.builtin.command:
            cmd: >-
              keyway-cli import {{ source }} {{ '--db ' ~ db if db is defined else '' }} {{ '--into ' ~ into if into is defined else '' }}
              --proxy {{ keyway_ip }}:{{ keyway_proxy_port }} {{ '--source-username ' ~ source_user if source_user is defined else '' }}
              {{ '--switch' if switch | default(false) | bool else '--no-follow' }} {{ '--overwrite' if overwrite | default(false) | bool else '' }}
              {{ '--source-cacert ' ~ source_cacert | quote if source_cacert is defined else '' }}
              {{ '--source-tls' if source_cacert is defined or keyway_source_tls and not keyway_tls else '' }}
              {{ '--tls-for proxy' if keyway_tls and not keyway_source_tls else '' }}
            chdir: /var/cache/keyway
          environment: "{{ keyway_cli_environment }}"
          vars:
            keyway_source_tls: "{{ source_tls | default(false) | bool }}"
          changed_when: true
      always:
        - name: Remove the source's password from the credentials
          ansible.builtin.include_role:
            name: keyway_common
            tasks_from: credentials
