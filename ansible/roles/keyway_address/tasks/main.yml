- name: Install keepalived
  ansible.builtin.apt:
    name: "{{ ['keepalived'] + (['openssl'] if keyway_tls else []) }}"
    install_recommends: false
    update_cache: true
    cache_valid_time: 3600
  when: keyway_common_has_apt | bool
  tags: [keyway_install]

- name: Check that keepalived is installed
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: require_programs
    apply: { tags: [always] }
  vars:
    keyway_common_programs: "{{ ['keepalived'] + (['openssl'] if keyway_tls else []) }}"
  when: not keyway_common_has_apt | bool
  tags: [keyway_install]

- name: Find the network interface for the virtual IP
  ansible.builtin.command: ip -json route show match {{ keyway_address }} scope link
  register: keyway_address_route
  changed_when: false
  check_mode: false
  tags: [keyway_configure]

- name: Check that the virtual IP is on a local subnet
  ansible.builtin.assert:
    that: keyway_address_route.stdout | from_json | length > 0
    fail_msg: >-
      The virtual IP {{ keyway_address }} is not on any subnet of this host.
      Set 'keyway_address' to an unused address on the subnet of the proxies.
    quiet: true
  tags: [keyway_configure]

- name: Configure keepalived
  ansible.builtin.template:
    src: keepalived.conf.j2
    dest: /etc/keepalived/keepalived.conf
    mode: "0644"
    backup: true
    # The check of keepalived 2.2.7 exits with SIGTERM unless the scripts run as root.
    validate: >-
      sh -c 'sed /script_user/s/nobody/root/ %s >{{ keyway_credentials_dir }}/keepalived.conf &&
      keepalived --config-test --use-file {{ keyway_credentials_dir }}/keepalived.conf'
  tags: [keyway_configure]

- name: Start keepalived
  ansible.builtin.systemd:
    name: keepalived
    enabled: true
    state: started
  ignore_errors: "{{ ansible_check_mode }}"
  tags: [keyway_configure]

# Unlike a handler, this also applies a change that an interrupted run left behind.
- name: Reload keepalived if its configuration is newer
  ansible.builtin.shell: |
    set -e
    [ /etc/keepalived/keepalived.conf -nt /run/keepalived.pid ] || exit 0
    systemctl reload keepalived
    touch /run/keepalived.pid
    echo reloaded
  register: keyway_address_reload
  changed_when: keyway_address_reload.stdout == 'reloaded'
  tags: [keyway_configure]
