# Where the node is a primary with a replica, that one takes its place.
- name: Ask the node what it is
  ansible.builtin.command: redis-cli -h {{ keyway_ip }} -p {{ keyway_redis_port }} --user {{ keyway_redis_user }} INFO replication
  environment:
    REDISCLI_AUTH: "{{ keyway_redis_password }}"
  register: keyway_replication
  changed_when: false

- name: Hand the shard on
  ansible.builtin.command: keyway-cli failover {{ keyway_ip }}:{{ keyway_redis_port }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  changed_when: true
  when: "'role:master' in keyway_replication.stdout and 'connected_slaves:0' not in keyway_replication.stdout"
