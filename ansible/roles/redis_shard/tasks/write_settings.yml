# Servers before 8.2 lack 'cluster-slot-stats-enabled', or can crash with it. Redis 8.8 accepts it only at startup.
- name: Read the server's version
  ansible.builtin.command: "{{ keyway_redis_server }}-server --version"
  register: keyway_redis_banner
  changed_when: false
  failed_when: keyway_redis_banner.rc != 0 and not ansible_check_mode # The server is not installed before the first run.
  check_mode: false

# `validate` runs just before a file changes. With keyway_redis_marks_restart, it creates the node's restart marker.
- name: Configure the nodes
  block:
    - name: Write keyway.conf
      ansible.builtin.template:
        src: keyway.conf.j2
        dest: "{{ keyway_node.keyway_conf }}"
        owner: "{{ keyway_redis_server }}"
        group: "{{ keyway_redis_server }}"
        mode: "0640"
        validate: touch {{ keyway_node.restart_marker if keyway_redis_marks_restart else '' }} %s
      loop: "{{ keyway_redis_own_nodes }}"
      loop_control: { loop_var: keyway_node }
      diff: false
      no_log: true
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot write the Keyway settings in /etc/{{ keyway_redis_server }}: {{ keyway_hidden_error }}"
