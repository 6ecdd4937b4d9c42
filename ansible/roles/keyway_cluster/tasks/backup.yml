# Runs on one host. Files are fetched without sudo, because with sudo Ansible reads each file into memory.
# Mitogen cannot fetch a path that contains text from a task's result, so the paths use only numbers from the host.
- name: Create the backup directory on the control node
  ansible.builtin.file:
    path: "{{ keyway_set }}"
    state: directory
    mode: "0700"
  delegate_to: localhost
  become: false

- name: Choose a staging directory
  ansible.builtin.set_fact:
    keyway_cluster_stage: /var/tmp/keyway-backup.{{ 1000000000000 | random }}

# Unlike the file module, mkdir fails if another user has created the directory.
- name: Create the staging directory
  ansible.builtin.command: mkdir -m 700 {{ keyway_cluster_stage }}
  become: false
  changed_when: true

- name: Take the backup and download it
  block:
    # The lock waits for a scheduled backup on this host.
    - name: Back up the cluster
      ansible.builtin.shell:
        cmd: |
          set -e
          flock {{ keyway_credentials_dir }} keyway-cli backup . --username {{ keyway_cluster_username }} --meta {{ keyway_meta_nodes }} >&2
          chown --reference=. ./*
          ls shard-*.rdb
        chdir: "{{ keyway_cluster_stage }}"
      environment: "{{ keyway_cli_environment }}"
      register: keyway_cluster_saved
      changed_when: true

    - name: Download the backup files of the shards
      ansible.builtin.fetch:
        src: "{{ keyway_cluster_stage }}/shard-{{ item }}.rdb"
        dest: "{{ keyway_set }}/"
        flat: true
      loop: "{{ keyway_cluster_saved.stdout | regex_findall('[0-9]+') | map('int') | list }}"
      become: false

    # The manifest comes last, because it marks the backup as complete. A loop would continue after a failure.
    - name: Download the metadata
      ansible.builtin.fetch:
        src: "{{ keyway_cluster_stage }}/metadata"
        dest: "{{ keyway_set }}/"
        flat: true
      become: false

    - name: Download the manifest
      ansible.builtin.fetch:
        src: "{{ keyway_cluster_stage }}/manifest.json"
        dest: "{{ keyway_set }}/"
        flat: true
      become: false
  always:
    - name: Remove the staging directory
      ansible.builtin.file:
        path: "{{ keyway_cluster_stage }}"
        state: absent
