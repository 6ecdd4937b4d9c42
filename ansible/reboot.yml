# Drains, patches and reboots one host at a time. The playbook stops if the cluster is unhealthy, or cannot do without the
# next host. See docs/operate/maintenance.md.
#
#   -e patch=no    Reboot without upgrading any package.
#   -e force=yes   Reboot even if that causes an outage, as for a shard without a replica.
- name: Patch and reboot the hosts
  hosts: keyway_meta:keyway_shards:keyway_proxies
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  vars:
    keyway_reboot_forced: "{{ force | default(false) | bool }}"
    keyway_reboot_options: --credentials /etc/keyway/cli.conf
  roles:
    - role: keyway_common
  tasks:
    - name: Check that the host can be patched
      ansible.builtin.assert:
        that: keyway_common_has_apt | bool or not patch | default(true) | bool
        fail_msg: Cannot patch this host, because it has no apt. It was not rebooted. Upgrade its packages yourself, then pass `-e patch=no`.
        quiet: true

    - name: Check cluster health
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    - name: Check that the cluster can do without this host
      ansible.builtin.command: keyway-cli host drain --dry-run {{ keyway_reboot_options }}
      changed_when: false
      check_mode: false
      when: not keyway_reboot_forced | bool

    - name: Drain and patch the host
      when: not ansible_check_mode
      block:
        # The next boot undoes this drain, but not one that an operator has started.
        - name: Move the primaries and the leadership
          ansible.builtin.command: keyway-cli host drain --shutdown {{ keyway_reboot_options }}
          register: keyway_reboot_drain
          changed_when: true
          failed_when: keyway_reboot_drain.rc not in ([0, 3] if keyway_reboot_forced | bool else [0])

        - name: Patch the host
          ansible.builtin.include_role:
            name: keyway_common
            tasks_from: patch
          when: patch | default(true) | bool

        - name: Check that no other host has failed in the meantime
          ansible.builtin.command: keyway-cli host drain --dry-run {{ keyway_reboot_options }}
          changed_when: false
          when: not keyway_reboot_forced | bool
      rescue:
        - name: Put the host back into service
          ansible.builtin.command: timeout 60 keyway-cli host resume --boot {{ keyway_reboot_options }}
          changed_when: true

        - name: Stop the playbook
          ansible.builtin.fail:
            msg: Did not reboot {{ inventory_hostname }}. Fix the error above, then run the playbook again.

    - name: Reboot
      ansible.builtin.reboot:
        reboot_timeout: 1800

    # This unit starts after the Redis nodes have loaded their data, however long that takes.
    - name: Wait for the services to start # noqa: command-instead-of-module
      ansible.builtin.command: systemctl start keyway-host
      changed_when: false

    - name: Write the credentials that the reboot has deleted
      ansible.builtin.include_role:
        name: keyway_common
        tasks_from: credentials

    - name: Wait for the proxy to serve clients # noqa: command-instead-of-module
      ansible.builtin.command: systemctl show --property=StatusText keyway-proxy
      register: keyway_reboot_proxy
      changed_when: false
      until: "'Serving clients' in keyway_reboot_proxy.stdout"
      retries: "{{ keyway_restart_timeout }}"
      delay: 1
      when: inventory_hostname in groups['keyway_proxies'] and not ansible_check_mode

    - name: Wait for the replicas to synchronize
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check
      vars:
        keyway_cluster_patience: "{{ keyway_restart_timeout }}"

    # The cluster is already healthy, but the next host cannot be drained while a crash would lose these replicas' data.
    - name: Wait for the replicas to save their data
      ansible.builtin.command: keyway-cli status --json --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      register: keyway_reboot_status
      changed_when: false
      failed_when: keyway_reboot_status.rc not in [0, 3]
      until: >-
        keyway_reboot_status.rc in [0, 3] and
        'saving' not in (keyway_reboot_status.stdout | from_json).nodes | map(attribute='sync') | list
      retries: "{{ keyway_restart_timeout }}"
      delay: 1
      when: not ansible_check_mode
