# Runs on every Redis host and on the first metadata node. Files are fetched without sudo, because with sudo Ansible
# reads each file into memory.
- name: Create the backup directory on the control node
  ansible.builtin.file:
    path: "{{ keyway_set }}"
    state: directory
    mode: "0700"
  delegate_to: localhost
  become: false
  run_once: true

- name: Create a staging directory on each host
  ansible.builtin.tempfile:
    path: /var/tmp
    state: directory
  become: false
  register: keyway_stage

- name: Take the snapshot and download it
  vars:
    keyway_saver: "{{ groups['keyway_meta'][0] }}"
    keyway_saved: "{{ (hostvars[keyway_saver].keyway_snapshot.stdout | from_json).shards }}"
    keyway_own: "{{ keyway_saved | selectattr('address', 'eq', keyway_ip ~ ':' ~ keyway_redis_port) | list }}"
  block:
    - name: Snapshot all shards and back up the metadata
      ansible.builtin.shell:
        cmd: |
          set -e
          keyway-cli snapshot --json --username {{ keyway_redis_user }} --meta {{ keyway_meta_nodes }}
          keyway-cli meta backup metadata --meta {{ keyway_meta_nodes }} >&2
          chown {{ keyway_stage.uid }} metadata
        chdir: "{{ keyway_stage.path }}"
      environment: "{{ keyway_cli_environment }}"
      register: keyway_snapshot
      changed_when: true
      when: inventory_hostname == keyway_saver

    - name: Copy the RDB file before Redis overwrites it
      ansible.builtin.shell:
        cmd: |
          set -eo pipefail
          exec <{{ item.file | quote }}
          if ! {{ keyway_redis_cli }} INFO persistence </dev/null | grep -w 'rdb_saves:{{ item.saves }}'; then
            echo "Redis started another save after the snapshot, so this backup is incomplete. Run backup.yml again." >&2
            exit 1
          fi
          cat >slots-{{ item.slots[0][0] }}.rdb
          chown {{ keyway_stage.uid }} slots-*
        chdir: "{{ keyway_stage.path }}"
        executable: /bin/bash
      loop: "{{ keyway_own | selectattr('slots') | list }}"
      changed_when: true

    - name: Download the backup files
      ansible.builtin.fetch:
        src: "{{ keyway_stage.path }}/{{ item }}"
        dest: "{{ keyway_set }}/"
        flat: true
      loop: >-
        {{ (['slots-%d.rdb' % keyway_own[0].slots[0][0]] if keyway_own and keyway_own[0].slots else [])
           + (['metadata'] if inventory_hostname == keyway_saver else []) }}
      become: false
      register: keyway_fetched

    - name: Write the backup manifest
      run_once: true
      vars:
        keyway_sums: >-
          {{ ansible_play_hosts | map('extract', hostvars, ['keyway_fetched', 'results']) | flatten
             | items2dict(key_name='item', value_name='checksum') }}
        keyway_slots: "{{ keyway_saved | map(attribute='slots') | select | list }}"
      block:
        - name: Check that no shard is missing
          ansible.builtin.assert:
            that: keyway_sums | length == keyway_slots | length + 1
            fail_msg: >-
              The backup is incomplete because a primary is missing from the inventory. Make sure that 'keyway_shards'
              includes {{ keyway_saved | map(attribute='address') | join(', ') }}, then run backup.yml again.
            quiet: true

        - name: Write set.json
          ansible.builtin.copy:
            content: "{{ {'id': keyway_set | basename, 'shards': keyway_slots, 'sha1': keyway_sums} | to_json }}"
            dest: "{{ keyway_set }}/set.json"
            mode: "0600"
          delegate_to: localhost
          become: false
  always:
    - name: Remove the staging directory
      ansible.builtin.file:
        path: "{{ keyway_stage.path }}"
        state: absent
