- name: Read the memory and disk sizes
  ansible.builtin.shell: |
    awk '$1 == "MemTotal:" { print int($2 / 1024) }' /proc/meminfo
    cd /var/lib/redis 2>/dev/null || cd /var/lib
    df -m --output=size .
  register: redis_room
  changed_when: false
  check_mode: false

# An AOF rewrite temporarily keeps two copies of the data on disk.
- name: Check that redis_maxmemory fits on this host
  ansible.builtin.assert:
    that:
      - redis_wanted_mb | int <= redis_room.stdout_lines[0] | int
      - redis_wanted_mb | int * 2 <= redis_room.stdout_lines[-1] | int or not redis_appendonly
    fail_msg: >-
      This host is too small for 'redis_maxmemory' {{ redis_maxmemory }}. It has {{ redis_room.stdout_lines[0] }} MB of
      memory and {{ redis_room.stdout_lines[-1] | trim }} MB of disk, and the append-only file needs twice
      'redis_maxmemory' on disk. Lower 'redis_maxmemory' or use a larger host.
    quiet: true
  vars:
    redis_wanted_mb: "{{ redis_maxmemory | string | upper | human_to_bytes // 1048576 }}"
