# Removes hosts from the cluster. If an entire shard is removed, its slots migrate to the other shards first.
#   ansible-playbook scale_in.yml -e leave=seven,eight
# Afterward, delete the hosts from the inventory and run site.yml. If the playbook is interrupted, run it again to resume.
- name: Remove Redis nodes from the cluster
  hosts: keyway_meta
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    keyway_leave: "{{ (leave | default('')).split(',') | select | list }}"
  pre_tasks:
    - name: Choose a metadata host
      ansible.builtin.import_role:
        name: keyway_common
        tasks_from: choose_host
  roles:
    - role: keyway_common
  tasks:
    - name: Check that 'leave' lists valid hosts
      ansible.builtin.assert:
        that:
          - keyway_leave | length > 0
          - keyway_leave | difference(groups['all']) | length == 0
          - groups['keyway_meta'] | difference(keyway_leave) | length > 0
          - groups['keyway_proxies'] | difference(keyway_leave) | length > 0
        fail_msg: >-
          The variable 'leave' is empty, lists an unknown host, or lists every metadata node or proxy. No changes were made.
          Pass inventory host names, as in `-e leave=seven,eight`, and keep at least one of each.
        quiet: true

    - name: Warn about the scheduled backups
      ansible.builtin.debug:
        msg: This removes the backup host. No backups are taken until you delete it from the inventory and run site.yml.
      when: keyway_backup_host | default(groups['keyway_meta'][0]) in keyway_leave

    - name: Check cluster health
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check
      vars:
        # What remains of a host that is down, once its primaries have been replaced.
        keyway_cluster_tolerated: >-
          Host .* is (down|drained)|Metadata node .* is unreachable|Redis replica |Shard .* has no in-sync replica|Proxy .* has not contacted

    - name: Check that the metadata service keeps its quorum
      ansible.builtin.assert:
        that: keyway_staying | selectattr('answers') | list | length * 2 > keyway_staying | length
        fail_msg: >-
          Too few of the remaining metadata nodes are running, so the service would lose its quorum. No changes were made.
          Start the metadata nodes that are down, then run the playbook again.
        quiet: true
      vars:
        keyway_staying: >-
          {{ (keyway_cluster_status.stdout | from_json).members | rejectattr('id', 'in', groups['keyway_meta'] | intersect(keyway_leave)
             | map('extract', hostvars, 'keyway_meta_id') | map('int') | list) | list }}

    - name: Remove the Redis nodes from the cluster
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: leave

- name: Stop the services on the removed hosts
  hosts: "{{ leave | default([]) }}"
  become: true
  gather_facts: false
  serial: 1
  roles:
    - role: keyway_common
  tasks:
    - name: Stop the scheduled backups
      ansible.builtin.include_role:
        name: keyway_operations
        tasks_from: stop_backups

    - name: Stop the backup log
      ansible.builtin.include_role:
        name: keyway_operations
        tasks_from: stop_log

    - name: Delete the credentials of keyway-cli
      ansible.builtin.file:
        path: /etc/keyway/cli.conf
        state: absent

    - name: Stop the proxy
      ansible.builtin.systemd:
        name: keyway-proxy
        state: stopped
        enabled: false
      when: inventory_hostname in groups['keyway_proxies']

    - name: Stop keepalived to release the virtual IP
      ansible.builtin.systemd:
        name: keepalived
        state: stopped
        enabled: false
      when: inventory_hostname in groups['keyway_proxies'] and keyway_address | length > 0

    - name: Remove the node from the metadata service
      ansible.builtin.command: keyway-cli meta remove {{ keyway_meta_id }} --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      register: keyway_left
      changed_when: keyway_left.rc == 0
      failed_when: keyway_left.rc != 0 and 'NOTFOUND' not in keyway_left.stderr
      when: inventory_hostname in groups['keyway_meta']

    - name: Stop the metadata node
      ansible.builtin.systemd:
        name: keyway-meta
        state: stopped
        enabled: false
      when: inventory_hostname in groups['keyway_meta']

    - name: Stop Redis
      ansible.builtin.systemd:
        name: "{{ item }}"
        state: stopped
        enabled: false
      loop: "{{ keyway_redis_own_nodes | map(attribute='service') | list }}"
