# Runs on one host. Files are fetched without sudo, because with sudo Ansible reads each file into memory.
- name: Create the backup directory on the control node
  ansible.builtin.file:
    path: "{{ keyway_set }}"
    state: directory
    mode: "0700"
  delegate_to: localhost
  become: false

- name: Create a staging directory
  ansible.builtin.tempfile:
    path: /var/tmp
    state: directory
  become: false
  register: keyway_cluster_stage

- name: Take the backup and download it
  block:
    - name: Back up the cluster
      ansible.builtin.shell:
        cmd: |
          set -e
          keyway-cli backup . --username {{ keyway_redis_user }} --meta {{ keyway_meta_nodes }} >&2
          chown {{ keyway_cluster_stage.uid }} ./*
          ls shard-*.rdb metadata
        chdir: "{{ keyway_cluster_stage.path }}"
      environment: "{{ keyway_cli_environment }}"
      register: keyway_cluster_saved
      changed_when: true

    # The manifest comes last, because it marks the backup as complete.
    - name: Download the backup files
      ansible.builtin.fetch:
        src: "{{ keyway_cluster_stage.path }}/{{ item }}"
        dest: "{{ keyway_set }}/"
        flat: true
      loop: "{{ keyway_cluster_saved.stdout_lines + ['manifest.json'] }}"
      become: false
  always:
    - name: Remove the staging directory
      ansible.builtin.file:
        path: "{{ keyway_cluster_stage.path }}"
        state: absent
