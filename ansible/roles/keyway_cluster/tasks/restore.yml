# Runs on all hosts. Afterward, the Redis nodes have their data and slots but are stopped, and the metadata service is
# running with no cluster attached.
- name: Stop all services and move their data aside
  ansible.builtin.shell: |
    set -e
    systemctl stop {{ item.service }}
    {% if item.directory is defined %}
    aside={{ item.directory }}/data.before-$(date -u +%Y-%m-%dT%H%M%SZ)
    mkdir -p -m 700 "$aside"
    find {{ item.directory }} -mindepth 1 -maxdepth 1 ! -name '*.before-*' ! -name lost+found -exec mv -t "$aside" {} +
    {% endif %}
    {{ item.more | default('') }}
  loop:
    - { group: keyway_proxies, service: keyway-proxy }
    # A new metadata node requires an empty data directory.
    - group: keyway_meta
      service: keyway-meta
      directory: /var/lib/keyway
      more: mv "$aside" "/var/lib/keyway.${aside##*.}" && rm -f /etc/keyway/meta-first.conf
    - { group: keyway_shards, service: redis-server, directory: /var/lib/redis }
  loop_control:
    label: "{{ item.service }}"
  changed_when: true
  when: inventory_hostname in groups[item.group]

- name: Restore the first node of each shard
  when: inventory_hostname in keyway_firsts
  vars:
    keyway_nth: "{{ keyway_firsts.index(inventory_hostname) + 1 }}"
    keyway_slots: "{{ keyway_listed.shards[keyway_nth | int - 1] }}"
  block:
    - name: Upload the RDB file
      ansible.builtin.copy:
        src: "{{ keyway_set }}/slots-{{ keyway_slots[0][0] }}.rdb"
        dest: /var/lib/redis/dump.rdb
        mode: "0640"
      diff: false

    # With appendonly enabled, Redis ignores dump.rdb, so the file also serves as the base of the AOF.
    - name: Write the AOF manifest and the slot assignment
      ansible.builtin.shell:
        cmd: |
          set -e
          mkdir appendonlydir
          ln dump.rdb appendonlydir/appendonly.aof.1.base.rdb
          echo 'file appendonly.aof.1.base.rdb seq 1 type b' >appendonlydir/appendonly.aof.manifest
          cat >nodes.conf
          chown -R redis:redis dump.rdb appendonlydir nodes.conf
        stdin: |-
          {{ lookup('ansible.builtin.password', '/dev/null') | hash('sha1') }} :0@0 myself,master - 0 0 {{ keyway_nth }} connected
          {%- for range in keyway_slots %} {{ range | join('-') }}{% endfor %}

          vars currentEpoch {{ keyway_nth }} lastVoteEpoch 0
        chdir: /var/lib/redis
      changed_when: true

# The backup lists the original Redis nodes, which may still be in use. A nonexistent username keeps the restored
# service from logging in to them until they are detached.
- name: Start an empty metadata service
  ansible.builtin.include_role:
    name: keyway_meta
  vars:
    keyway_redis_user: nobody-while-restoring
  when: inventory_hostname in groups['keyway_meta']

- name: Restore the metadata
  when: inventory_hostname == groups['keyway_meta'][0]
  block:
    - name: Upload the metadata backup
      ansible.builtin.copy:
        src: "{{ keyway_set }}/metadata"
        dest: /var/cache/keyway/
        mode: "0600"
      diff: false # The file contains password hashes.

    - name: Load the metadata backup and detach the old Redis nodes
      ansible.builtin.shell: |
        set -e
        keyway-cli meta restore /var/cache/keyway/metadata --meta {{ keyway_meta_nodes }}
        # Status 3 means detached without changing the old nodes, which is intended here.
        keyway-cli detach --yes --meta {{ keyway_meta_nodes }} || test $? -eq 3
        rm /var/cache/keyway/metadata
      environment: "{{ keyway_cli_environment }}"
      changed_when: true
