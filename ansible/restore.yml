# Replaces all data and metadata by a backup: ansible-playbook restore.yml -e backup=backups/ID -e replace=yes
# The machines are installed by site.yml, and have as many shards as the backup; they may be other ones than before.
# Nobody is served meanwhile. What they had stays beside it, in folders *.before-TIME. Interrupted, the same command begins anew.
- name: Restore
  hosts: keyway_meta:keyway_shards:keyway_proxies
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    keyway_replaces_all: true
    keyway_set: "{{ backup | default('') | expanduser | realpath }}"
    keyway_listed: "{{ lookup('ansible.builtin.file', keyway_set ~ '/set.json') | from_json }}"
    # The first machine of each shard.
    keyway_firsts: >-
      {%- set firsts = {} -%}
      {%- for host in groups['keyway_shards'] -%}{%- set _ = firsts.setdefault(hostvars[host].keyway_shard | string, host) -%}{%- endfor -%}
      {{ firsts.values() | list }}
  roles:
    - role: keyway_common
  tasks:
    - name: Check the set # noqa: run-once[task]
      run_once: true
      block:
        - name: Check that it is meant
          ansible.builtin.assert:
            that: (keyway_set ~ '/set.json') is file and replace | default(false) | bool
            fail_msg: Name the folder of a whole backup, and say that all data is to be replaced (-e backup=backups/ID -e replace=yes)
            quiet: true

        - name: Read its files
          ansible.builtin.stat:
            path: "{{ keyway_set }}/{{ item }}"
          loop: "{{ keyway_listed.sha1 | list }}"
          register: keyway_found
          delegate_to: localhost
          become: false

        - name: Refuse a mixed set
          ansible.builtin.assert:
            that: item.stat.checksum | default('') == keyway_listed.sha1[item.item]
            fail_msg: "{{ item.item }} is missing, damaged, or of another backup than {{ keyway_listed.id }}"
            quiet: true
          loop: "{{ keyway_found.results }}"
          loop_control:
            label: "{{ item.item }}"

        - name: Check the number of shards
          ansible.builtin.assert:
            that: keyway_firsts | length == keyway_listed.shards | length
            fail_msg: The backup has {{ keyway_listed.shards | length }} shards; give the inventory as many, and scale afterwards
            quiet: true

    - name: Put it in place
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: restore
      when: not ansible_check_mode

- name: Start everything, and make one cluster of it
  ansible.builtin.import_playbook: site.yml
