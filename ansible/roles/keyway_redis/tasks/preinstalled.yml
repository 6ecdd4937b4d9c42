# On a host without apt, the operator installs the server. This adds the account, directories and services that Debian's
# package would provide, so that the other tasks are the same on every system.
- name: Check that the server is installed
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: require_programs
    apply: { tags: [always] }
  vars:
    keyway_common_programs: ["/usr/bin/{{ keyway_redis_server }}-server", "{{ keyway_redis_server }}-cli"]

- name: Create the server's account
  ansible.builtin.command: systemd-sysusers --inline 'u {{ keyway_redis_server }} -'
  register: keyway_redis_account
  changed_when: "'Creating' in keyway_redis_account.stderr"

- name: Create the server's directories
  ansible.builtin.file:
    path: "{{ item }}/{{ keyway_redis_server }}"
    state: directory
    owner: "{{ keyway_redis_server }}"
    group: "{{ keyway_redis_server }}"
    mode: "0750"
  loop: [/etc, /var/lib, /var/log]

# apply.py enables a new service, which also makes systemd load it.
- name: Install the services of the nodes
  ansible.builtin.template:
    src: server.service.j2
    dest: /etc/systemd/system/{{ keyway_node.service }}.service
    mode: "0644"
  loop: "{{ keyway_redis_own_nodes }}"
  loop_control: { loop_var: keyway_node, label: "{{ keyway_node.service }}" }
