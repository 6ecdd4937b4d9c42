- name: Install keepalived
  ansible.builtin.apt:
    name: "{{ ['keepalived'] + (['openssl'] if keyway_tls else []) }}"
    install_recommends: false
    update_cache: true
    cache_valid_time: 3600

- name: Find the network of the address
  ansible.builtin.command: ip -json route show match {{ keyway_address }} scope link
  register: keyway_route
  changed_when: false
  check_mode: false

- name: Check that this machine is in it
  ansible.builtin.assert:
    that: keyway_route.stdout | from_json | length > 0
    fail_msg: keyway_address {{ keyway_address }} is in no network of this machine
    quiet: true

- name: Configure keepalived
  ansible.builtin.template:
    src: keepalived.conf.j2
    dest: /etc/keepalived/keepalived.conf
    mode: "0644"
    backup: true
  register: keyway_keepalived

- name: Start keepalived
  ansible.builtin.systemd:
    name: keepalived
    enabled: true
    state: "{{ 'reloaded' if keyway_keepalived.changed else 'started' }}"
  ignore_errors: "{{ ansible_check_mode }}"
