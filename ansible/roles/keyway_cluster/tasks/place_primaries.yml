# Failovers and restarts can leave all primaries on a few hosts. This moves each one back to its intended node, if that
# node comes from keyway_redis_shards and is a reachable replica on a host that is not drained.
- name: Move the primaries back to their hosts
  when: keyway_place_primaries | bool and keyway_redis_nodes | selectattr('name') | list | length > 0 and not ansible_check_mode
  block:
    - name: Read the roles of the nodes
      ansible.builtin.command: keyway-cli status --json --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      register: keyway_cluster_roles
      changed_when: false
      failed_when: keyway_cluster_roles.rc not in [0, 3, 4]

    - name: Promote the intended primaries
      ansible.builtin.command: keyway-cli failover {{ item }} --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      loop: >-
        {{ (keyway_cluster_roles.stdout | default('{"nodes": []}') | from_json).nodes | selectattr('role', 'eq', 'replica')
           | selectattr('reachable', 'eq', 1) | map(attribute='address') | list
           | intersect(keyway_redis_layout.values() | map('first') | list)
           | intersect(keyway_redis_nodes | selectattr('name') | map(attribute='address') | list) }}
      when: >-
        item.rpartition(':')[0].strip('[]') not in
        (keyway_cluster_roles.stdout | from_json).hosts | selectattr('state', 'eq', 'maintenance') | map(attribute='host') | list
      changed_when: true
