- name: Install the proxy
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
  vars:
    keyway_install: [keyway-cli, keyway-proxy]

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
