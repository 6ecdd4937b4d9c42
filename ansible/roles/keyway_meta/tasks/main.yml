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
    keyway_common_install: [keyway-cli, keyway-meta]
  tags: [keyway_install]

- name: Install the TLS certificates
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: tls
    apply: { tags: [always] }
  vars:
    keyway_common_tls_user: keyway
  when: keyway_tls | length > 0
  tags: [keyway_configure, keyway_tls]

# After the first start, the data directory stores the membership, so this file is written only once.
- name: Read the initial membership configuration
  ansible.builtin.command: cat /etc/keyway/meta-first.conf
  register: keyway_meta_first
  changed_when: false
  failed_when: false
  check_mode: false
  tags: [keyway_configure]

- name: Check whether the metadata service already exists
  ansible.builtin.command: keyway-cli meta list --json --timeout 3 --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_meta_members
  changed_when: false
  failed_when: false
  check_mode: false
  when: "'peers' not in keyway_meta_first.stdout"
  tags: [keyway_configure]

- name: Write the initial membership configuration
  ansible.builtin.template:
    src: meta-first.conf.j2
    dest: /etc/keyway/meta-first.conf
    owner: keyway
    group: keyway
    mode: "0640"
  when: keyway_meta_first.rc != 0
  tags: [keyway_configure]

- name: Configure and start the metadata node
  ansible.builtin.import_tasks: configure.yml
  tags: [keyway_configure]

- name: Add the node to the metadata service
  ansible.builtin.command: >-
    keyway-cli meta add {{ keyway_meta_id }} {{ keyway_common_own_host }}:{{ keyway_meta_port }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  changed_when: true
  throttle: 1
  when:
    - keyway_meta_joins | bool and not keyway_common_dry_run
    - keyway_meta_members.rc != 0 or keyway_meta_id | int not in keyway_meta_members.stdout | from_json | selectattr('voter') | map(attribute='id')
  tags: [keyway_configure]

# Always reload, in case an earlier run was interrupted before this task. A reload keeps connections open.
- name: Reload the TLS certificates
  ansible.builtin.systemd:
    name: keyway-meta
    state: reloaded
  changed_when: false
  when: keyway_tls | length > 0 and not keyway_common_dry_run
  tags: [keyway_configure, keyway_tls]
