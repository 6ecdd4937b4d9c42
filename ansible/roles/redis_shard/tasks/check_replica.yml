# Fails if restarting this node would make its shard unavailable.
- name: Read the replication role of the node # noqa: command-instead-of-shell
  ansible.builtin.shell: "{{ keyway_redis_cli }} INFO replication"
  register: keyway_replication
  changed_when: false
  check_mode: false

- name: Check that the primary has a replica
  ansible.builtin.assert:
    that: >-
      'role:master' not in keyway_replication.stdout or 'connected_slaves:0' not in keyway_replication.stdout
      or downtime | default(false) | bool
    fail_msg: >-
      This primary has no connected replica, so its shard would be unavailable during the restart.
      Add a replica, or pass `-e downtime=yes` to accept the outage.
    quiet: true
