# Adds or upgrades the Keyway module on a running node.
- name: Set up the Keyway module
  ansible.builtin.import_tasks: module.yml

- name: Check whether Redis needs a restart
  ansible.builtin.stat:
    path: "{{ redis_restart_note }}"
  register: redis_restart_marker

- name: Check that the shard can fail over
  ansible.builtin.import_tasks: check_replica.yml
  when: redis_restart_marker.stat.exists

- name: Load the module
  ansible.builtin.import_tasks: restart.yml
