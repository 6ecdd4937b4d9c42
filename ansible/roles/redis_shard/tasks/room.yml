- name: Look at memory and disk
  ansible.builtin.shell: |
    awk '$1 == "MemTotal:" { print int($2 / 1024) }' /proc/meminfo
    cd /var/lib/redis 2>/dev/null || cd /var/lib
    df -m --output=size .
  register: redis_room
  changed_when: false
  check_mode: false

# While the append-only file is written anew there are two of them.
- name: Check that there is room
  ansible.builtin.assert:
    that:
      - redis_wanted_mb | int <= redis_room.stdout_lines[0] | int
      - redis_wanted_mb | int * 2 <= redis_room.stdout_lines[-1] | int or not redis_appendonly
    fail_msg: >-
      redis_maxmemory {{ redis_maxmemory }} needs as much memory and twice as much disk; this machine has
      {{ redis_room.stdout_lines[0] }} MB and {{ redis_room.stdout_lines[-1] | trim }} MB
    quiet: true
  vars:
    redis_wanted_mb: "{{ redis_maxmemory | string | upper | human_to_bytes // 1048576 }}"
