# Starts an import from a standalone Redis server, which stays online, and waits until the copy is verified:
#   ansible-playbook import.yml -e source=10.0.0.5:6379
# The import keeps copying changes, as a systemd unit on the first proxy host. To cut over, add -e switch=yes. That makes
# the source read-only, so point its clients at Keyway afterward.
# Optional variables: source_user, keyway_source_password, source_tls, source_cacert, and db and into to copy only one database.
# -e force=yes passes --force, which imports of single databases can need.
# Put keyway_source_password in a file and pass -e @FILE, because other users can see your command line.
# If the playbook is interrupted, run the same command again. If the import itself has stopped, it must start over:
# -e flush_target=yes deletes the keys in its destination databases. See docs/migrate/from-redis.md.
- name: Import data from a Redis server
  hosts: keyway_proxies[0]
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    keyway_source_tls: "{{ source_tls | default(false) | bool }}"
    keyway_import_switches: "{{ switch | default(false) | bool }}"
    keyway_import_force: "{{ '--force' if force | default(false) | bool else '' }}"
    keyway_import_unit: >-
      keyway-import-{{ source | regex_replace('[^A-Za-z0-9.]', '-') }}{{ '-db' ~ db if db is defined else '' }}{{ '-into' ~ into if into is defined else '' }}
    keyway_import_log: /var/log/{{ keyway_import_unit }}.log
    keyway_import_arguments: >-
      {{ source | quote }} {{ '--db ' ~ db if db is defined else '' }} {{ '--into ' ~ into if into is defined else '' }}
      --proxy {{ keyway_common_own_host }}:{{ keyway_proxy_port }} {{ '--source-username ' ~ source_user | quote if source_user is defined else '' }}
      {{ '--source-cacert ' ~ source_cacert | quote if source_cacert is defined else '' }}
      {{ '--source-tls' if source_cacert is defined or keyway_source_tls and not keyway_tls else '' }}
      {{ '--tls-for proxy' if keyway_tls and not keyway_source_tls else '' }}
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

    - name: Import the data
      when: not ansible_check_mode
      block:
        - name: Add the source's password to the credentials
          ansible.builtin.include_role:
            name: keyway_common
            tasks_from: credentials
          vars:
            keyway_common_imports: true

        - name: Check whether the import is running
          ansible.builtin.command: systemctl is-active {{ keyway_import_unit }} # noqa: command-instead-of-module
          register: keyway_import_state
          changed_when: false
          failed_when: false

        - name: Start the import
          when: keyway_import_state.rc != 0
          ansible.builtin.command:
            cmd: >-
              systemd-run --unit {{ keyway_import_unit }} --collect --service-type exec
              --property StandardOutput=truncate:{{ keyway_import_log }}
              --setenv {{ keyway_cli_environment.items() | map('join', '=') | map('quote') | join(' --setenv ') }}
              keyway-cli import {{ keyway_import_arguments }}
              {{ '--flush-target --yes' if flush_target | default(false) | bool else '' }} {{ keyway_import_force }}
          changed_when: true

        # Both messages mean that the import is waiting for the operator.
        - name: Wait until the copy is verified
          ansible.builtin.shell:
            cmd: |
              while systemctl is-active --quiet {{ keyway_import_unit }} &&
                ! grep -qi -e 'still copying changes' -e 'that cannot be copied' {{ keyway_import_log }}; do
                sleep 1
              done
              grep -v -e '^Copying: ' -e '^Checking for deleted keys: ' -e '^Verifying: ' -e '^Replicating changes: ' {{ keyway_import_log }}
              systemctl is-active --quiet {{ keyway_import_unit }}
          register: keyway_import_copy
          changed_when: false
          failed_when: false

        - name: Show the output of the import
          ansible.builtin.debug:
            msg: "{{ keyway_import_copy.stdout_lines }}"

        - name: Check that the import is running
          ansible.builtin.assert:
            that: keyway_import_copy.rc == 0
            fail_msg: >-
              The import has stopped, so changes are not being copied. {{ keyway_import_copy.stdout_lines[-2:] | join(' ') }}
              {{ 'In this playbook, that option is `-e flush_target=yes`.' if '--flush-target' in keyway_import_copy.stdout_lines[-1:] | join else '' }}
            quiet: true

        # Both commands only send a request to the running import. A new import has just verified its copy.
        - name: Verify the copy, and cut over if requested
          when: keyway_import_switches or keyway_import_state.rc == 0 or 'Ready to cut over' not in keyway_import_copy.stdout
          ansible.builtin.command:
            cmd: >-
              keyway-cli import {{ '' if keyway_import_switches else 'verify' }} {{ keyway_import_arguments }}
              {{ '--switch ' ~ keyway_import_force if keyway_import_switches else '' }}
          environment: "{{ keyway_cli_environment }}"
          register: keyway_import_request
          changed_when: keyway_import_switches

        - name: Show the result
          ansible.builtin.debug:
            msg: "{{ keyway_import_request.stdout_lines | default([]) + ([] if keyway_import_switches else keyway_import_next_steps) }}"
          vars:
            keyway_import_next_steps:
              - The import keeps copying changes on {{ inventory_hostname }}, and logs to {{ keyway_import_log }}.
              - To cut over, run this playbook again with `-e switch=yes`.
              - To cancel the import, run `systemctl stop {{ keyway_import_unit }}` there.
      always:
        - name: Remove the source's password from the credentials
          ansible.builtin.include_role:
            name: keyway_common
            tasks_from: credentials
