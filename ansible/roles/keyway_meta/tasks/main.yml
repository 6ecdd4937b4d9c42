- name: Check the number of the node
  ansible.builtin.assert:
    that: keyway_meta_id | int > 0
    fail_msg: Give each host of keyway_meta its own keyway_meta_id, 1 or more
    quiet: true

- name: Install the metadata service
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
  vars:
    keyway_install: [keyway-cli, keyway-meta]

- name: Bring the certificates
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: tls
  vars:
    keyway_tls_user: keyway
  when: keyway_tls | length > 0

# The data folder keeps who the node is, so this is written once.
- name: See whether the node has begun
  ansible.builtin.stat:
    path: /etc/keyway/meta-first.conf
  register: keyway_first

- name: See whether the service is running already
  ansible.builtin.command: keyway-cli meta list --json --timeout 3 --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_members
  changed_when: false
  failed_when: false
  check_mode: false
  when: not keyway_first.stat.exists

- name: Say who the first members are, or that this node joins them
  ansible.builtin.template:
    src: meta-first.conf.j2
    dest: /etc/keyway/meta-first.conf
    owner: keyway
    group: keyway
    mode: "0640"
  when: not keyway_first.stat.exists

- name: Write the configuration
  ansible.builtin.import_tasks: configure.yml

- name: Start the metadata service
  ansible.builtin.systemd:
    name: keyway-meta
    enabled: true
    state: started
  ignore_errors: "{{ ansible_check_mode }}"

- name: Make it a member
  ansible.builtin.command: >-
    keyway-cli meta add {{ keyway_meta_id }} {{ keyway_ip }}:{{ keyway_meta_port }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  changed_when: true
  throttle: 1
  when: not keyway_first.stat.exists and keyway_members.rc == 0

# Each time, since a run may have been interrupted before it. No connection is closed.
- name: Have the certificates read again
  ansible.builtin.systemd:
    name: keyway-meta
    state: reloaded
  changed_when: false
  when: keyway_tls | length > 0 and not ansible_check_mode
