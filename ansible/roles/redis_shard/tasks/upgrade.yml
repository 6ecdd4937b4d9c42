# Upgrades the Keyway module of running nodes, and the server if keyway_redis_version has changed. Needs keyway_upgrades.
- name: Upgrade keyway-cli and the Keyway module
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
  vars:
    keyway_install: "{{ ['keyway-cli'] + (['keyway-module'] if keyway_redis_module | bool else []) }}"

- name: Set up the Keyway module
  ansible.builtin.import_tasks: module.yml

- name: Upgrade the server
  ansible.builtin.import_tasks: package.yml

- name: Check that each shard can fail over
  ansible.builtin.shell:
    cmd: |
      set -eo pipefail
      replication=$({{ keyway_redis_cli }} INFO replication)
      if [[ $replication == *role:master*connected_slaves:0* ]]; then
        echo "This primary has no connected replica, so its shard would be unavailable during the restart." \
          "Add a replica, or pass -e keyway_redis_downtime=yes to accept the outage." >&2
        exit 1
      fi
    executable: /bin/bash
    removes: "{{ keyway_node.restart_marker }}"
  loop: "{{ keyway_redis_own_nodes }}"
  loop_control: { loop_var: keyway_node, label: "{{ keyway_node.address }}" }
  changed_when: false
  when: not keyway_redis_downtime | bool

- name: Restart the nodes that have changed
  ansible.builtin.import_tasks: restart.yml
