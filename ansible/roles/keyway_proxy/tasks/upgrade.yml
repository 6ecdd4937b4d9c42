# Upgrades a running proxy. Needs keyway_upgrades.
- name: Upgrade keyway-cli and the proxy
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
  vars:
    keyway_common_install: [keyway-cli, keyway-proxy]

# The running version may reject this directive, so site.yml could not write it before.
- name: Keep serving clients without a password
  ansible.builtin.lineinfile:
    path: /etc/keyway/proxy.conf
    regexp: "^protected-mode "
    line: protected-mode no
    insertafter: "^bind "
  diff: false
  when: keyway_proxy_open | bool

- name: Check whether the servers were upgraded
  ansible.builtin.stat:
    path: "{{ keyway_common_restart_marker }}"
  register: keyway_proxy_marker

- name: Restart the proxy if it or the servers have changed
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: apply
  vars:
    keyway_common_plan: "{{ keyway_proxy_plan | combine({'staged': false, 'force': keyway_proxy_marker.stat.exists}) }}"

- name: Record that the proxy has restarted
  ansible.builtin.file:
    path: "{{ keyway_common_restart_marker }}"
    state: absent

- name: Wait for the proxy to accept connections
  ansible.builtin.wait_for:
    host: "{{ keyway_ip }}"
    port: "{{ keyway_proxy_port }}"
    timeout: 30
