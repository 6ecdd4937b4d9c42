# Adds the hosts that are new in the inventory as shards, replicas, proxies or metadata nodes. The cluster must be
# healthy, and it stays online. If the playbook is interrupted, run it again to resume.
- name: Verify that the cluster is healthy
  hosts: keyway_meta[0]
  become: true
  gather_facts: false
  roles:
    - role: keyway_common
  tasks:
    - name: Check cluster health
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

- name: Set up the new hosts and add them to the cluster
  ansible.builtin.import_playbook: site.yml
