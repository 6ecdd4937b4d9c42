# Brings in machines that are new in the inventory: a shard, a replica, a proxy, a metadata node. Clients are served
# meanwhile. Interrupted, the same command goes on.
- name: Is all well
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

- name: Install, start and join
  ansible.builtin.import_playbook: site.yml
