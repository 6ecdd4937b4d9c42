# A host can list a shard only once, so a replica never shares a host with its primary.
- name: Check the shards of this host
  ansible.builtin.assert:
    that:
      - keyway_redis_own_nodes | length > 0
      - keyway_redis_own_nodes | map(attribute='shard') | unique | length == keyway_redis_own_nodes | length
      - keyway_redis_shards | map('string') | reject('match', '[1-9][0-9]{0,2}$') | list | length == 0
    fail_msg: >-
      The shards of this host are missing or invalid. Set 'keyway_shard' to a number, or 'keyway_redis_shards' to a list
      of numbers from 1 to 999, in the inventory. List each shard at most once, because its replicas belong on other hosts.
    quiet: true

- name: Check that all shards run the same server
  ansible.builtin.assert:
    that: keyway_redis_servers | unique | length <= 1
    fail_msg: >-
      'keyway_redis_server' differs between the hosts, but a cluster cannot mix Redis and Valkey. Set it once, for all
      hosts. To switch, create a new cluster and run `keyway-cli import`.
    quiet: true
  vars:
    keyway_redis_servers: >-
      {{ groups['keyway_shards'] | default([]) | map('extract', hostvars) | map(attribute='keyway_redis_server', default='redis') | list }}

- name: Read the memory and disk sizes, and look for another server
  ansible.builtin.shell: |
    if grep -qs '^# Written by Ansible' /etc/{{ 'valkey' if keyway_redis_server == 'redis' else 'redis' }}/keyway*.conf; then
      echo "Cannot change 'keyway_redis_server' on a host that has nodes. To switch, create a new cluster and run keyway-cli import." >&2
      exit 1
    fi
    awk '$1 == "MemTotal:" { print int($2 / 1024) }' /proc/meminfo
    cd /var/lib/{{ keyway_redis_server }} 2>/dev/null || cd /var/lib
    df -m --output=size .
  register: keyway_redis_room
  changed_when: false
  check_mode: false

# An AOF rewrite temporarily keeps two copies of the data on disk.
- name: Check that the nodes fit on this host
  ansible.builtin.assert:
    that:
      - keyway_redis_wanted_mb | int <= keyway_redis_room.stdout_lines[0] | int
      - keyway_redis_wanted_mb | int * 2 <= keyway_redis_room.stdout_lines[-1] | int or not keyway_redis_appendonly | bool
    fail_msg: >-
      This host is too small for 'keyway_redis_maxmemory' {{ keyway_redis_memory_limit }} per node. It has
      {{ keyway_redis_room.stdout_lines[0] }} MB of memory and {{ keyway_redis_room.stdout_lines[-1] | trim }} MB of disk,
      and the append-only file needs twice the limit on disk. Lower 'keyway_redis_maxmemory' or use a larger host.
    quiet: true
  vars:
    keyway_redis_wanted_mb: "{{ keyway_redis_memory_limit | string | upper | human_to_bytes // 1048576 * keyway_redis_own_nodes | length }}"
