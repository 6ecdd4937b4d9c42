# Configures the nodes to load the Keyway module. Creates the restart marker of each node that needs a restart for that.
# The line is not in keyway.conf, because CONFIG REWRITE would copy it from there, and Redis cannot load a module twice.
- name: Configure the nodes to load the module
  ansible.builtin.lineinfile:
    path: "{{ keyway_node.conf }}"
    line: loadmodule {{ keyway_redis_module_path }}
    regexp: ^loadmodule .*/keyway\.so
    insertbefore: ^include {{ keyway_node.keyway_conf | regex_escape }}
    state: "{{ 'present' if keyway_redis_module | bool else 'absent' }}"
    validate: touch {{ keyway_node.restart_marker }} %s
  loop: "{{ keyway_redis_own_nodes }}"
  loop_control: { loop_var: keyway_node, label: "{{ keyway_node.conf }}" }
  diff: false # The file may contain passwords.
  ignore_errors: "{{ ansible_check_mode }}" # The server is not installed before the first run.

# After a package upgrade, the process still maps the old file, which the kernel lists with the suffix "(deleted)".
- name: Check that the nodes run the installed module
  ansible.builtin.shell: |
    pid=$(systemctl show --property MainPID --value {{ keyway_node.service }})
    [ "$pid" = 0 ] || grep -q '/keyway\.so$' "/proc/$pid/maps" || { touch {{ keyway_node.restart_marker }}; echo outdated; }
  loop: "{{ keyway_redis_own_nodes }}"
  loop_control: { loop_var: keyway_node, label: "{{ keyway_node.address }}" }
  register: keyway_redis_module_state
  changed_when: keyway_redis_module_state.stdout == 'outdated'
  when: keyway_redis_module | bool
