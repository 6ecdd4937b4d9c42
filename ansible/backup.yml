# Saves a point-in-time snapshot of all shards, and the metadata, to a directory on the control node:
#   ansible-playbook backup.yml [-e backup=DIRECTORY]
# The default directory is backups/TIMESTAMP. Writes pause briefly while the primaries fork. The manifest, set.json, is
# written last. If it is missing, the backup is incomplete: run the playbook again. See docs/operate/backup.md.
- name: Back up the cluster
  hosts: keyway_meta[0]:keyway_shards
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - role: keyway_common
  tasks:
    - name: Choose the backup directory # noqa: run-once[task]
      ansible.builtin.set_fact:
        keyway_set: "{{ backup | default('backups/' ~ now(utc=true, fmt='%Y-%m-%dT%H%M%SZ')) | expanduser | realpath }}"
      run_once: true

    - name: Create the backup
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: backup
      when: (keyway_set ~ '/set.json') is not file and not ansible_check_mode
