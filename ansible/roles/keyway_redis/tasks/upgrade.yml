# Upgrades the Keyway module of running nodes, and the server if keyway_redis_version has changed. Needs keyway_upgrades.
- name: Upgrade keyway-cli and the Keyway module
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
  vars:
    keyway_common_install: [keyway-cli, keyway-module]

- name: Upgrade the server
  ansible.builtin.include_tasks: package.yml
  when: keyway_common_has_apt | bool

- name: Restart the nodes that have changed
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: apply
  vars:
    keyway_common_plan: "{{ keyway_redis_plan | combine({'staged': false}) }}"
