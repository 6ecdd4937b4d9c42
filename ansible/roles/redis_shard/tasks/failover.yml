# If this node is a primary with a replica, promotes the replica.
- name: Check that the shard can fail over
  ansible.builtin.import_tasks: check_replica.yml

- name: Promote a replica
  ansible.builtin.command: keyway-cli failover {{ keyway_ip }}:{{ keyway_redis_port }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  changed_when: true
  when: "'role:master' in keyway_replication.stdout and 'connected_slaves:0' not in keyway_replication.stdout"
