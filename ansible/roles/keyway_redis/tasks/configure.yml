# Redis adds to its main file with CONFIG REWRITE, so that file is created only once.
- name: Prepare the nodes that the server's package has not set up
  vars:
    keyway_redis_unpackaged: "{{ keyway_redis_own_nodes | selectattr('name') | list if keyway_common_has_apt | bool else keyway_redis_own_nodes }}"
  ignore_errors: "{{ ansible_check_mode }}" # The server is not installed before the first run.
  block:
    - name: Create the data directories
      ansible.builtin.file:
        path: "{{ keyway_node.dir }}"
        state: directory
        owner: "{{ keyway_redis_server }}"
        group: "{{ keyway_redis_server }}"
        mode: "0750"
      loop: "{{ keyway_redis_unpackaged }}"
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
      loop: "{{ keyway_redis_unpackaged }}"
      loop_control: { loop_var: keyway_node, label: "{{ keyway_node.conf }}" }

- name: Prepare the Keyway settings
  ansible.builtin.import_tasks: write_settings.yml

- name: Apply the configuration
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: apply
    apply: { tags: [always] }
  vars:
    keyway_common_plan: "{{ keyway_redis_plan }}"
