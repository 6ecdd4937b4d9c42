# Saves all shards as they are at one moment, and the metadata, in a folder of this machine: ansible-playbook backup.yml
# -e backup=FOLDER names it; the default is backups/DATE. Its name is the id of the set. Writes wait while the nodes fork.
# set.json is written last: a folder without it is no backup, and the same command makes it anew.
- name: Backup
  hosts: keyway_meta[0]:keyway_shards
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - role: keyway_common
  tasks:
    - name: Name the set # noqa: run-once[task]
      ansible.builtin.set_fact:
        keyway_set: "{{ backup | default('backups/' ~ now(utc=true, fmt='%Y-%m-%dT%H%M%SZ')) | expanduser | realpath }}"
      run_once: true

    - name: Save it
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: backup
      when: (keyway_set ~ '/set.json') is not file and not ansible_check_mode
