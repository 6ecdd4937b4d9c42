# Removes the Redis nodes of the hosts in keyway_leave, either as entire shards or as individual replicas.
- name: Collect the addresses of the nodes to remove
  ansible.builtin.set_fact:
    keyway_cluster_leaving: "{{ keyway_redis_nodes | selectattr('host', 'in', keyway_leave) | map(attribute='address') | list }}"
    # The status lists only the shards that have slots.
    keyway_cluster_shards_now: >-
      {%- set nodes, shards = (keyway_cluster_status.stdout | from_json).nodes, [] -%}
      {%- for primary in nodes | selectattr('role', 'eq', 'primary') -%}
      {%- set replicas = nodes | selectattr('primary', 'eq', primary.id) | map(attribute='address') | list -%}
      {%- set _ = shards.append({'address': primary.address, 'replicas': replicas}) -%}
      {%- endfor -%}
      {{ shards }}

- name: Remove shards that have no remaining nodes
  ansible.builtin.include_tasks: migrate.yml
  vars:
    keyway_cluster_migration: shard remove {{ item.address }}
  loop: "{{ keyway_cluster_shards_now }}"
  loop_control:
    label: "{{ item.address }}"
  when: ([item.address] + item.replicas) | difference(keyway_cluster_leaving) | length == 0

# Promote a replica that stays in the cluster.
- name: Fail over primaries that are being removed
  ansible.builtin.command: >-
    keyway-cli failover {{ item.address }} --to {{ item.replicas | difference(keyway_cluster_leaving) | first }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  loop: "{{ keyway_cluster_shards_now }}"
  loop_control:
    label: "{{ item.address }}"
  changed_when: true
  when: item.address in keyway_cluster_leaving and item.replicas | difference(keyway_cluster_leaving) | length > 0

- name: Remove replicas
  ansible.builtin.command: >-
    keyway-cli node remove {{ item.1 }} --yes --username {{ keyway_cluster_username }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  loop: "{{ keyway_cluster_shards_now | product(keyway_cluster_leaving) }}"
  loop_control:
    label: "{{ item.1 }}"
  changed_when: true
  when:
    - item.1 in [item.0.address] + item.0.replicas
    - ([item.0.address] + item.0.replicas) | difference(keyway_cluster_leaving) | length > 0
