# Upgrades a running metadata node. Needs keyway_upgrades.
- name: Upgrade keyway-cli and the metadata node
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
  vars:
    keyway_common_install: [keyway-cli, keyway-meta]

- name: Restart the metadata node if it has changed
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: apply
  vars:
    keyway_common_plan: "{{ keyway_meta_plan | combine({'staged': false}) }}"
