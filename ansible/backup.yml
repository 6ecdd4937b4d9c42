# Backs up the data and metadata to a directory on the control node:
#   ansible-playbook backup.yml [-e backup=DIRECTORY]
# The default directory is backups/TIMESTAMP. `keyway-cli backup` runs on the first reachable metadata host, which needs
# room for the backup in /var/tmp. If manifest.json is missing, the backup is incomplete: run the playbook again.
# Each run deletes what earlier runs left in /var/tmp, so a backup that is still in progress fails.
# See docs/operate/backup.md.
- name: Back up the cluster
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
    - name: Choose the backup directory
      ansible.builtin.set_fact:
        keyway_set: "{{ backup | default('backups/' ~ now(utc=true, fmt='%Y-%m-%dT%H%M%SZ')) | expanduser | realpath }}"

    - name: Check that the directory has no backup
      ansible.builtin.assert:
        that: (keyway_set ~ '/manifest.json') is not file
        fail_msg: "{{ keyway_set }} already contains a backup, so no backup was taken. Pass a new directory, or omit `-e backup`."
        quiet: true

    - name: Remove the staging directories of interrupted backups
      ansible.builtin.command: find /var/tmp -maxdepth 1 -name 'keyway-backup.*' -print -exec rm -rf {} +
      register: keyway_leftovers
      changed_when: keyway_leftovers.stdout | length > 0

    - name: Create the backup
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: backup
      when: not ansible_check_mode
