- name: Check the metadata node ID
  ansible.builtin.assert:
    that: keyway_meta_id | int > 0
    fail_msg: The metadata node ID is missing or invalid. Set 'keyway_meta_id' to a unique number, 1 or greater, for each host.
    quiet: true
  tags: [keyway_configure]

- name: Install the metadata service
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
    apply: { tags: [always] }
  vars:
    keyway_install: [keyway-cli, keyway-meta]
  tags: [keyway_install]

- name: Install the TLS certificates
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: tls
    apply: { tags: [always] }
  vars:
    keyway_tls_user: keyway
  when: keyway_tls | length > 0
  tags: [keyway_configure, keyway_tls]

# After the first start, the data directory stores the membership, so this file is written only once.
- name: Check whether the node is already initialized
  ansible.builtin.stat:
    path: /etc/keyway/meta-first.conf
  register: keyway_first
  tags: [keyway_configure]

- name: Check whether the metadata service already exists
  ansible.builtin.command: keyway-cli meta list --json --timeout 3 --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_members
  changed_when: false
  failed_when: false
  check_mode: false
  when: not keyway_first.stat.exists
  tags: [keyway_configure]

- name: Write the initial membership configuration
  ansible.builtin.template:
    src: meta-first.conf.j2
    dest: /etc/keyway/meta-first.conf
    owner: keyway
    group: keyway
    mode: "0640"
  when: not keyway_first.stat.exists
  tags: [keyway_configure]

- name: Write the configuration
  ansible.builtin.import_tasks: configure.yml
  tags: [keyway_configure]

- name: Check whether the metadata node needs a restart
  ansible.builtin.shell: if {{ keyway_is_outdated | replace('SERVICE', 'meta') }}; then echo outdated; fi
  register: keyway_state
  changed_when: keyway_state.stdout == 'outdated'
  notify: Restart the metadata node
  tags: [keyway_configure]

- name: Start the metadata service
  ansible.builtin.systemd:
    name: keyway-meta
    enabled: true
    state: started
  ignore_errors: "{{ ansible_check_mode }}"
  tags: [keyway_configure]

- name: Add the node to the metadata service
  ansible.builtin.command: >-
    keyway-cli meta add {{ keyway_meta_id }} {{ keyway_ip }}:{{ keyway_meta_port }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  changed_when: true
  throttle: 1
  when: not keyway_first.stat.exists and keyway_members.rc == 0
  tags: [keyway_configure]

# Always reload, in case an earlier run was interrupted before this task. A reload keeps connections open.
- name: Reload the TLS certificates
  ansible.builtin.systemd:
    name: keyway-meta
    state: reloaded
  changed_when: false
  when: keyway_tls | length > 0 and not ansible_check_mode
  tags: [keyway_configure, keyway_tls]
