# Takes machines out: ansible-playbook scale_in.yml -e leave=seven,eight. Slots and data go to the other shards first.
# Afterwards delete the machines from the inventory. Interrupted, the same command goes on.
- name: Is all well
  hosts: keyway_meta[0]
  become: true
  gather_facts: false
  vars:
    keyway_leave: "{{ (leave | default('')).split(',') | select | list }}"
  roles:
    - role: keyway_common
  tasks:
    - name: Check who is to leave
      ansible.builtin.assert:
        that:
          - keyway_leave | length > 0
          - keyway_leave | difference(groups['all']) | length == 0
          - groups['keyway_meta'] | difference(keyway_leave) | length > 0
        fail_msg: Say who leaves, by the names in the inventory (-e leave=seven,eight); a metadata node has to stay
        quiet: true

    - name: Check the whole
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    - name: Take out their Redis nodes
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: leave

- name: Proxies and metadata nodes that leave
  hosts: "{{ leave | default([]) }}"
  become: true
  gather_facts: false
  serial: 1
  roles:
    - role: keyway_common
  tasks:
    - name: Give up the virtual address
      ansible.builtin.systemd:
        name: keepalived
        state: stopped
        enabled: false
      when: inventory_hostname in groups['keyway_proxies'] and keyway_address | length > 0

    - name: Stop the proxy
      ansible.builtin.systemd:
        name: keyway-proxy
        state: stopped
        enabled: false
      when: inventory_hostname in groups['keyway_proxies']

    - name: Leave the metadata service
      ansible.builtin.command: keyway-cli meta remove {{ keyway_meta_id }} --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      register: keyway_left
      changed_when: keyway_left.rc == 0
      failed_when: keyway_left.rc != 0 and 'no member' not in keyway_left.stderr
      when: inventory_hostname in groups['keyway_meta']

    - name: Stop the metadata node
      ansible.builtin.systemd:
        name: keyway-meta
        state: stopped
        enabled: false
      when: inventory_hostname in groups['keyway_meta']

    - name: Stop Redis
      ansible.builtin.systemd:
        name: redis-server
        state: stopped
        enabled: false
      when: inventory_hostname in groups['keyway_shards']
