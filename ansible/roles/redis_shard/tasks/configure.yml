# Redis adds to its main file with CONFIG REWRITE, so that file is written only once.
- name: Prepare the instances of the template unit
  when: keyway_redis_shards | length > 0
  ignore_errors: "{{ ansible_check_mode }}" # The server is not installed before the first run.
  block:
    - name: Create the data directories
      ansible.builtin.file:
        path: "{{ keyway_node.dir }}"
        state: directory
        owner: "{{ keyway_redis_server }}"
        group: "{{ keyway_redis_server }}"
        mode: "0750"
      loop: "{{ keyway_redis_own_nodes | selectattr('name') | list }}"
      loop_control: { loop_var: keyway_node, label: "{{ keyway_node.dir }}" }

    - name: Create the main configuration files
      ansible.builtin.copy:
        content: |
          dir {{ keyway_node.dir }}
          logfile {{ keyway_node.log }}
        dest: "{{ keyway_node.conf }}"
        force: false
        owner: "{{ keyway_redis_server }}"
        group: "{{ keyway_redis_server }}"
        mode: "0640"
      loop: "{{ keyway_redis_own_nodes | selectattr('name') | list }}"
      loop_control: { loop_var: keyway_node, label: "{{ keyway_node.conf }}" }

- name: Write the Keyway settings
  ansible.builtin.import_tasks: write_settings.yml
  vars:
    keyway_redis_marks_restart: true

- name: Include the Keyway settings at the end of the main configuration file
  ansible.builtin.lineinfile:
    path: "{{ keyway_node.conf }}"
    line: include {{ keyway_node.keyway_conf }}
    regexp: ^include {{ keyway_node.keyway_conf | regex_escape }}
    validate: touch {{ keyway_node.restart_marker }} %s
  loop: "{{ keyway_redis_own_nodes }}"
  loop_control: { loop_var: keyway_node, label: "{{ keyway_node.conf }}" }
  diff: false # The file may contain passwords.
  ignore_errors: "{{ ansible_check_mode }}"

- name: Set up the Keyway module
  ansible.builtin.import_tasks: module.yml

- name: Start the nodes
  ansible.builtin.systemd:
    name: "{{ keyway_node.service }}"
    enabled: true
    state: started
  loop: "{{ keyway_redis_own_nodes }}"
  loop_control: { loop_var: keyway_node, label: "{{ keyway_node.service }}" }
  ignore_errors: "{{ ansible_check_mode }}"

# Unlike a notification, a marker file survives an interrupted run.
- name: Find the nodes that need a restart
  ansible.builtin.stat:
    path: "{{ keyway_node.restart_marker }}"
  loop: "{{ keyway_redis_own_nodes }}"
  loop_control: { loop_var: keyway_node, label: "{{ keyway_node.address }}" }
  register: keyway_redis_marker
  changed_when: keyway_redis_marker.stat.exists
  notify: Restart Redis
