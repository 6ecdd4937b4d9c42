# The last step of an upgrade: activates the newest format level of the metadata service. The previous release then cannot
# read the metadata or new backups, so this ends rollback. See docs/operate/upgrades.md.
- name: Finalize the upgrade
  hosts: keyway_meta
  become: true
  gather_facts: false
  pre_tasks:
    - name: Choose a metadata host
      ansible.builtin.import_role:
        name: keyway_common
        tasks_from: choose_host
  roles:
    - role: keyway_common
  tasks:
    - name: Check that the operator gives up rollback
      ansible.builtin.assert:
        that: end_rollback | default(false) | bool
        fail_msg: This playbook ends rollback to the previous release, and cannot be undone. To confirm, pass -e end_rollback=yes.
        quiet: true

    - name: Check cluster health
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    - name: Activate the newest format level
      ansible.builtin.command: keyway-cli meta finalize {{ '--dry-run' if ansible_check_mode else '--yes' }} --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      register: keyway_finalized
      changed_when: "'already uses' not in keyway_finalized.stdout"
      check_mode: false
