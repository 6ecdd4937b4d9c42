- name: Check that clients must authenticate
  ansible.builtin.assert:
    that: keyway_requirepass | length > 0 or keyway_proxy_open | bool or (keyway_tls | length > 0 and keyway_proxy_client_certificates)
    fail_msg: >-
      No client password is set, so any client that can reach a proxy would have full access.
      Set 'keyway_requirepass', or set 'keyway_proxy_open' to true to allow unauthenticated clients.
    quiet: true

- name: Install the proxy
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
  vars:
    keyway_install: [keyway-cli, keyway-proxy]

- name: Install the TLS certificates
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: tls
  vars:
    keyway_tls_user: keyway
  when: keyway_tls | length > 0

- name: Write the configuration
  ansible.builtin.import_tasks: configure.yml

- name: Start the proxy
  ansible.builtin.systemd:
    name: keyway-proxy
    enabled: true
    state: started
  ignore_errors: "{{ ansible_check_mode }}"

- name: Wait for the proxy to accept connections
  ansible.builtin.wait_for:
    host: "{{ keyway_ip }}"
    port: "{{ keyway_proxy_port }}"
    timeout: 30
  when: not ansible_check_mode

- name: Check whether the built-in functions are loaded
  ansible.builtin.command: keyway-cli library list --host {{ keyway_ip }} --port {{ keyway_proxy_port }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_functions
  changed_when: false
  failed_when: false
  run_once: true
  when: keyway_library and not ansible_check_mode

- name: Load the built-in functions
  ansible.builtin.command: keyway-cli library load --host {{ keyway_ip }} --port {{ keyway_proxy_port }}
  environment: "{{ keyway_cli_environment }}"
  changed_when: true
  run_once: true
  when:
    - keyway_library and not ansible_check_mode
    - keyway_functions.rc != 0 or 'different version' in keyway_functions.stdout

# Always reload, in case an earlier run was interrupted before this task. A reload keeps connections open.
- name: Reload the TLS certificates
  ansible.builtin.systemd:
    name: keyway-proxy
    state: reloaded
  changed_when: false
  when: keyway_tls | length > 0 and not ansible_check_mode
