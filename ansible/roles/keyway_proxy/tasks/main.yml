- name: Check that not everybody is let in by mistake
  ansible.builtin.assert:
    that: keyway_requirepass | length > 0 or keyway_proxy_open | bool or (keyway_tls | length > 0 and keyway_proxy_client_certificates)
    fail_msg: Set keyway_requirepass; or keyway_proxy_open, if everybody who reaches a proxy may do everything
    quiet: true

- name: Install the proxy
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
  vars:
    keyway_install: [keyway-cli, keyway-proxy]

- name: Bring the certificates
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

- name: Wait until it serves
  ansible.builtin.wait_for:
    host: "{{ keyway_ip }}"
    port: "{{ keyway_proxy_port }}"
    timeout: 30
  when: not ansible_check_mode

- name: Look for the library of functions
  ansible.builtin.command: keyway-cli library list --host {{ keyway_ip }} --port {{ keyway_proxy_port }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_functions
  changed_when: false
  failed_when: false
  run_once: true
  when: keyway_library and not ansible_check_mode

- name: Load the library of functions
  ansible.builtin.command: keyway-cli library load --host {{ keyway_ip }} --port {{ keyway_proxy_port }}
  environment: "{{ keyway_cli_environment }}"
  changed_when: true
  run_once: true
  when:
    - keyway_library and not ansible_check_mode
    - keyway_functions.rc != 0 or 'another version' in keyway_functions.stdout

# Each time, since a run may have been interrupted before it. No connection is closed.
- name: Have the certificates read again
  ansible.builtin.systemd:
    name: keyway-proxy
    state: reloaded
  changed_when: false
  when: keyway_tls | length > 0 and not ansible_check_mode
