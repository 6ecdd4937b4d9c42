# Servers before 8.2 lack 'cluster-slot-stats-enabled', or can crash with it. Redis 8.8 accepts it only at startup.
- name: Read the server's version
  ansible.builtin.command: "{{ keyway_redis_server }}-server --version"
  register: keyway_redis_banner
  changed_when: false
  failed_when: keyway_redis_banner.rc != 0 and not ansible_check_mode # The server is not installed before the first run.
  check_mode: false

# Only apply.py installs this temporary file, so writing it is not a change, and check mode needs it too.
- name: Prepare the configuration of the nodes
  block:
    - name: Generate keyway.conf
      ansible.builtin.template:
        src: keyway.conf.j2
        dest: "{{ keyway_credentials_dir }}/{{ keyway_node.service }}.conf"
        mode: "0600"
      loop: "{{ keyway_redis_own_nodes }}"
      loop_control: { loop_var: keyway_node }
      changed_when: false
      check_mode: false
      diff: false
      no_log: true
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot generate keyway.conf: {{ keyway_hidden_error }}"
