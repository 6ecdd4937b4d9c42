# Runs on all machines. Leaves the Redis nodes stopped, with their data and slots, and the metadata service without a cluster.
- name: Stop everything, and put its data aside
  ansible.builtin.shell: |
    set -e
    systemctl stop {{ item.service }}
    {% if item.folder is defined %}
    aside={{ item.folder }}/data.before-$(date -u +%Y-%m-%dT%H%M%SZ)
    mkdir -p -m 700 "$aside"
    find {{ item.folder }} -mindepth 1 -maxdepth 1 ! -name '*.before-*' ! -name lost+found -exec mv -t "$aside" {} +
    {% endif %}
    {{ item.more | default('') }}
  loop:
    - { group: keyway_proxies, service: keyway-proxy }
    # A new metadata node wants an empty folder.
    - group: keyway_meta
      service: keyway-meta
      folder: /var/lib/keyway
      more: mv "$aside" "/var/lib/keyway.${aside##*.}" && rm -f /etc/keyway/meta-first.conf
    - { group: keyway_shards, service: redis-server, folder: /var/lib/redis }
  loop_control:
    label: "{{ item.service }}"
  changed_when: true
  when: inventory_hostname in groups[item.group]

- name: Fill the first node of each shard
  when: inventory_hostname in keyway_firsts
  vars:
    keyway_nth: "{{ keyway_firsts.index(inventory_hostname) + 1 }}"
    keyway_slots: "{{ keyway_listed.shards[keyway_nth | int - 1] }}"
  block:
    - name: Copy its data
      ansible.builtin.copy:
        src: "{{ keyway_set }}/slots-{{ keyway_slots[0][0] }}.rdb"
        dest: /var/lib/redis/dump.rdb
        mode: "0640"

    # With an append-only file a node does not read dump.rdb, so that is also the base of one.
    - name: Give it its slots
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

# The backup names the old Redis nodes, which may still serve elsewhere. Until they are forgotten it may not log in there.
- name: Start an empty metadata service
  ansible.builtin.include_role:
    name: keyway_meta
  vars:
    keyway_redis_user: nobody-while-restoring
  when: inventory_hostname in groups['keyway_meta']

- name: Give it the backup
  when: inventory_hostname == groups['keyway_meta'][0]
  block:
    - name: Copy the metadata
      ansible.builtin.copy:
        src: "{{ keyway_set }}/metadata"
        dest: /var/cache/keyway/
        mode: "0600"

    - name: Restore it, without the old nodes
      ansible.builtin.shell: |
        set -e
        keyway-cli meta restore /var/cache/keyway/metadata --meta {{ keyway_meta_nodes }}
        keyway-cli detach --yes --meta {{ keyway_meta_nodes }}
        rm /var/cache/keyway/metadata
      environment: "{{ keyway_cli_environment }}"
      changed_when: true
