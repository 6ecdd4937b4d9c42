# Gives every shard another primary, one after the other, as a planned failover. Clients notice nothing; that it works is
# better learnt by day.
- name: Drill
  hosts: keyway_meta[0]
  become: true
  gather_facts: false
  roles:
    - role: keyway_common
  tasks:
    - name: Check the whole
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    - name: Give each shard another primary
      ansible.builtin.command: keyway-cli failover {{ item.address }} --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      loop: "{{ (keyway_status.stdout | from_json).shards }}"
      loop_control:
        label: "{{ item.address }}"
      changed_when: true

    - name: Check the whole again
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check
