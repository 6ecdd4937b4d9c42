# Backs up the data and metadata to a directory on the control node:
#   ansible-playbook backup.yml [-e backup=DIRECTORY]
# The default directory is backups/TIMESTAMP. `keyway-cli backup` runs on the first reachable metadata host, which needs
# room for the backup in /var/tmp. If manifest.json is missing, the backup is incomplete: run the playbook again.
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

    - name: Create the backup
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: backup
      when: (keyway_set ~ '/manifest.json') is not file and not ansible_check_mode
