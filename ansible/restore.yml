# Replaces ALL data and metadata with a backup. The cluster is unavailable during the restore.
#   ansible-playbook restore.yml -e backup=backups/TIMESTAMP -e replace=yes
# The hosts can be new and can have any number of shards, but they must be set up with site.yml. The first metadata host
# needs room for the backup in /var/cache/keyway. The playbook builds a new, empty cluster, so it also works if the old
# one is broken, and keeps the previous data in directories named *.before-TIMESTAMP. If it is interrupted, run it again.
# See docs/operate/backup.md.
- name: Verify the settings and the backup, and stop the cluster
  hosts: keyway_meta:keyway_shards:keyway_proxies
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    keyway_set: "{{ backup | default('') | expanduser | realpath }}"
  pre_tasks:
    - name: Check that no host is left out
      ansible.builtin.assert:
        that: ansible_limit is not defined
        fail_msg: This playbook would break the cluster if it skipped a host. No changes were made. Run it without --limit.
        quiet: true

    - name: Allow different TLS settings
      ansible.builtin.set_fact:
        keyway_replaces_all: true
  roles:
    - role: keyway_common
  tasks:
    - name: Check that the backup exists and the restore is confirmed
      ansible.builtin.assert:
        that: (keyway_set ~ '/manifest.json') is file and replace | default(false) | bool
        fail_msg: >-
          The backup directory has no manifest.json, or the restore is not confirmed. No changes were made.
          To replace ALL data in the cluster, pass `-e backup=DIRECTORY -e replace=yes`.
        quiet: true

    - name: Validate the settings while the cluster still runs
      ansible.builtin.include_role:
        name: "{{ keyway_component.role }}"
      loop:
        - { role: keyway_redis, group: keyway_shards }
        - { role: keyway_meta, group: keyway_meta }
        - { role: keyway_proxy, group: keyway_proxies }
      loop_control: { loop_var: keyway_component }
      when: keyway_component.group in group_names
      vars:
        keyway_validates_only: true
        keyway_tls_folder: "{{ keyway_credentials_dir }}-tls" # The running services keep their certificates.

    - name: Validate the backup
      when: inventory_hostname == groups['keyway_meta'][0]
      block:
        - name: Upload the backup
          ansible.builtin.copy:
            src: "{{ keyway_set }}/"
            dest: /var/cache/keyway/restore/
            mode: "0600"
            directory_mode: "0700"
          diff: false # The files contain the data and password hashes.

        - name: Verify the backup
          ansible.builtin.command: keyway-cli backup verify /var/cache/keyway/restore
          changed_when: false

    # A backup of the empty cluster would displace a good one.
    - name: Stop the scheduled backups
      ansible.builtin.include_role:
        name: keyway_operations
        tasks_from: stop_backups

    - name: Stop the backup log, and move it aside
      ansible.builtin.include_role:
        name: keyway_operations
        tasks_from: retire_log

    - name: Stop all services and move their data aside
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: reset
      when: not ansible_check_mode

- name: Start empty Redis nodes
  hosts: keyway_shards
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - keyway_redis

- name: Start an empty metadata service
  hosts: keyway_meta
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - keyway_meta

- name: Create the cluster and load the backup
  hosts: keyway_meta[0]
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - keyway_cluster
  tasks:
    - name: Restore the data and metadata
      ansible.builtin.command: >-
        keyway-cli restore /var/cache/keyway/restore --username {{ keyway_cluster_username }} --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      changed_when: true

    - name: Remove the uploaded backup
      ansible.builtin.file:
        path: /var/cache/keyway/restore
        state: absent

# The proxies start last, so that no application sees partial data.
- name: Start the proxies
  hosts: keyway_proxies
  become: true
  gather_facts: false
  roles:
    - keyway_proxy
    - role: keyway_address
      when: keyway_address | length > 0

- name: Set up keyway-cli, backups and Prometheus
  hosts: keyway_meta:keyway_shards:keyway_proxies
  become: true
  gather_facts: false
  roles:
    - role: keyway_operations
