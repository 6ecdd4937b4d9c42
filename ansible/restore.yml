# Replaces ALL data and metadata with a backup. The cluster is unavailable during the restore.
#   ansible-playbook restore.yml -e backup=backups/TIMESTAMP -e replace=yes
# The hosts can be new, but they must be set up with site.yml and have the same number of shards as the backup.
# The previous data is kept in directories named *.before-TIMESTAMP. If the restore is interrupted, run it again.
# See docs/operate/backup.md.
- name: Restore the cluster from a backup
  hosts: keyway_meta:keyway_shards:keyway_proxies
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    keyway_replaces_all: true
    keyway_set: "{{ backup | default('') | expanduser | realpath }}"
    keyway_listed: "{{ lookup('ansible.builtin.file', keyway_set ~ '/set.json') | from_json }}"
    # The first host of each shard.
    keyway_firsts: >-
      {%- set firsts = {} -%}
      {%- for host in groups['keyway_shards'] -%}{%- set _ = firsts.setdefault(hostvars[host].keyway_shard | string, host) -%}{%- endfor -%}
      {{ firsts.values() | list }}
  roles:
    - role: keyway_common
  tasks:
    - name: Validate the backup # noqa: run-once[task]
      run_once: true
      block:
        - name: Check that the backup exists and the restore is confirmed
          ansible.builtin.assert:
            that: (keyway_set ~ '/set.json') is file and replace | default(false) | bool
            fail_msg: >-
              The backup directory has no set.json, or the restore is not confirmed. No changes were made.
              To replace ALL data in the cluster, pass `-e backup=DIRECTORY -e replace=yes`.
            quiet: true

        - name: Compute the checksums of the backup files
          ansible.builtin.stat:
            path: "{{ keyway_set }}/{{ item }}"
          loop: "{{ keyway_listed.sha1 | list }}"
          register: keyway_found
          delegate_to: localhost
          become: false

        - name: Verify the checksums
          ansible.builtin.assert:
            that: item.stat.checksum | default('') == keyway_listed.sha1[item.item]
            fail_msg: >-
              The file '{{ item.item }}' is missing or does not match its checksum in backup '{{ keyway_listed.id }}'.
              No changes were made. Replace the file with an intact copy, or restore a different backup.
            quiet: true
          loop: "{{ keyway_found.results }}"
          loop_control:
            label: "{{ item.item }}"

        - name: Check the number of shards
          ansible.builtin.assert:
            that: keyway_firsts | length == keyway_listed.shards | length
            fail_msg: >-
              The number of shards is {{ keyway_listed.shards | length }} in the backup but {{ keyway_firsts | length }} in the
              inventory. No changes were made. Change the inventory to match the backup, and scale after the restore.
            quiet: true

    - name: Restore the data and metadata
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: restore
      when: not ansible_check_mode

- name: Start the services and re-create the cluster
  ansible.builtin.import_playbook: site.yml
