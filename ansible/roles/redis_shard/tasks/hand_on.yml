# Where the node is a primary with a replica, that one takes its place.
- name: Ask the node what it is
  ansible.builtin.command: "{{ keyway_redis_cli }} INFO replication"
  environment:
    REDISCLI_AUTH: "{{ keyway_redis_password }}"
  register: keyway_replication
  changed_when: false
  check_mode: false

- name: Stop where it has no replica
  ansible.builtin.assert:
    that: >-
      'role:master' not in keyway_replication.stdout or 'connected_slaves:0' not in keyway_replication.stdout
      or downtime | default(false) | bool
    fail_msg: This shard has no replica, and would be away while its node restarts. Add one, or say -e downtime=yes
    quiet: true

- name: Hand the shard on
  ansible.builtin.command: keyway-cli failover {{ keyway_ip }}:{{ keyway_redis_port }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  changed_when: true
  when: "'role:master' in keyway_replication.stdout and 'connected_slaves:0' not in keyway_replication.stdout"
