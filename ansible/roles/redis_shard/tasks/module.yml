# Installs the Keyway module and configures Redis to load it. Creates the restart marker if Redis needs a restart for that.
- name: Install the Keyway module
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
  vars:
    keyway_install: [keyway-module]
  when: redis_keyway_module | bool

# The line is not in keyway.conf, because CONFIG REWRITE would copy it from there, and Redis cannot load a module twice.
- name: Configure Redis to load the module
  ansible.builtin.lineinfile:
    path: /etc/redis/redis.conf
    line: loadmodule {{ redis_module_path }}
    regexp: ^loadmodule .*/keyway\.so
    insertbefore: ^include /etc/redis/keyway\.conf
    state: "{{ 'present' if redis_keyway_module | bool else 'absent' }}"
    validate: touch {{ redis_restart_note }} %s
  diff: false # The file may contain passwords.
  ignore_errors: "{{ ansible_check_mode }}" # Redis is not installed before the first run.

# After a package upgrade, the process still maps the old file, which the kernel lists with the suffix "(deleted)".
- name: Check that Redis runs the installed module
  ansible.builtin.shell: |
    pid=$(systemctl show --property MainPID --value redis-server)
    [ "$pid" = 0 ] || grep -q '/keyway\.so$' "/proc/$pid/maps" || { touch {{ redis_restart_note }}; echo outdated; }
  register: redis_module_state
  changed_when: redis_module_state.stdout == 'outdated'
  when: redis_keyway_module | bool
