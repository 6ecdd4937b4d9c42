- name: Check the inventory and the host
  ansible.builtin.import_tasks: check_host.yml
  tags: [keyway_install, keyway_configure]

- name: Install the packages
  tags: [keyway_install]
  block:
    - name: Install keyway-cli and the Keyway module
      ansible.builtin.include_role:
        name: keyway_common
        tasks_from: install
        apply: { tags: [always] }
      vars:
        keyway_common_install: [keyway-cli, keyway-module]

    - name: Install the server
      ansible.builtin.include_tasks:
        file: "{{ 'package' if keyway_common_has_apt | bool else 'preinstalled' }}.yml"
        apply: { tags: [always] }

- name: Configure the kernel
  ansible.builtin.import_tasks: kernel.yml
  when: keyway_redis_overcommit | bool
  tags: [keyway_configure, keyway_kernel]

- name: Install the TLS certificates
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: tls
    apply: { tags: [always] }
  vars:
    keyway_common_tls_user: "{{ keyway_redis_server }}"
  when: keyway_tls | length > 0
  tags: [keyway_configure, keyway_tls]

- name: Configure and start the nodes
  ansible.builtin.import_tasks: configure.yml
  tags: [keyway_configure]

# Always reload, in case an earlier run was interrupted before this task. A reload keeps connections open.
- name: Reload the TLS certificates # noqa: command-instead-of-shell
  ansible.builtin.shell: "{{ keyway_redis_cli }} CONFIG SET tls-cert-file {{ keyway_tls_folder }}/host.crt"
  loop: "{{ keyway_redis_own_nodes }}"
  loop_control: { loop_var: keyway_node, label: "{{ keyway_node.address }}" }
  changed_when: false
  when: keyway_tls | length > 0 and not keyway_common_dry_run
  tags: [keyway_configure, keyway_tls]
