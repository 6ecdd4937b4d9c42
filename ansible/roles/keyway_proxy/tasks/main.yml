- name: Check that clients must authenticate
  ansible.builtin.assert:
    that: keyway_requirepass | length > 0 or keyway_proxy_open | bool or (keyway_tls | length > 0 and keyway_proxy_client_certificates | bool)
    fail_msg: >-
      No client password is set, so any client that can reach a proxy would have full access.
      Set 'keyway_requirepass', or set 'keyway_proxy_open' to true to allow unauthenticated clients.
    quiet: true
  tags: [keyway_configure]

# systemd kills the proxy 60 seconds after SIGTERM, and the rest of a drain takes up to 15 seconds.
- name: Check the drain delay and the Sentinel port
  ansible.builtin.assert:
    that:
      - 0 <= keyway_proxy_drain_delay | int <= 40
      - 0 <= keyway_sentinel_port | int <= 65535 and keyway_sentinel_port | int != keyway_proxy_port | int
    fail_msg: >-
      Set 'keyway_proxy_drain_delay' to a number of seconds from 0 to 40, and 'keyway_sentinel_port' to 0 or an unused port.
    quiet: true
  tags: [keyway_configure]

- name: Install the proxy
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
    apply: { tags: [always] }
  vars:
    keyway_common_install: [keyway-cli, keyway-proxy]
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

- name: Configure and start the proxy
  ansible.builtin.import_tasks: configure.yml
  tags: [keyway_configure]

- name: Wait for the proxy to accept connections
  ansible.builtin.wait_for:
    host: "{{ keyway_ip }}"
    port: "{{ keyway_proxy_port }}"
    timeout: 30
  when: not keyway_common_dry_run
  tags: [keyway_configure]

- name: Check whether the built-in functions are loaded
  ansible.builtin.command: keyway-cli library list --host {{ keyway_ip }} --port {{ keyway_proxy_port }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_proxy_functions
  changed_when: false
  failed_when: false
  run_once: true
  when: keyway_library | bool and not keyway_common_dry_run
  tags: [keyway_configure]

- name: Load the built-in functions
  ansible.builtin.command: keyway-cli library load --host {{ keyway_ip }} --port {{ keyway_proxy_port }}
  environment: "{{ keyway_cli_environment }}"
  changed_when: true
  run_once: true
  when:
    - keyway_library | bool and not keyway_common_dry_run
    - keyway_proxy_functions.rc != 0 or 'different version' in keyway_proxy_functions.stdout
  tags: [keyway_configure]

# Always reload, in case an earlier run was interrupted before this task. SIGHUP keeps TLS connections open,
# which `systemctl reload` would drain.
- name: Reload the TLS certificates
  ansible.builtin.command: systemctl kill --kill-who=main --signal=HUP keyway-proxy # noqa: command-instead-of-module
  changed_when: false
  when: keyway_tls | length > 0 and not keyway_common_dry_run
  tags: [keyway_configure, keyway_tls]
