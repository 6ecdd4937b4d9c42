# Takes the Redis nodes of the hosts in keyway_leave out of the cluster: whole shards, or single replicas.
- name: Sort them by what they are
  ansible.builtin.set_fact:
    keyway_leaving: >-
      {%- set list = [] -%}
      {%- for host in keyway_leave if host in groups['keyway_shards'] -%}
      {%- set of = hostvars[host] -%}
      {%- set _ = list.append((of.keyway_ip | default(of.ansible_host | default(host))) ~ ':' ~ keyway_redis_port) -%}
      {%- endfor -%}
      {{ list }}
    keyway_shards_now: "{{ (keyway_status.stdout | from_json).shards }}"

- name: Remove whole shards
  ansible.builtin.command: >-
    keyway-cli shard remove {{ item.address }} --large --username {{ keyway_redis_user }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  loop: "{{ keyway_shards_now }}"
  loop_control:
    label: "{{ item.address }}"
  changed_when: true
  when: ([item.address] + item.replicas) | difference(keyway_leaving) | length == 0

# A primary gives its shard to a replica that stays.
- name: Hand on shards that stay
  ansible.builtin.command: >-
    keyway-cli failover {{ item.address }} --to {{ item.replicas | difference(keyway_leaving) | first }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  loop: "{{ keyway_shards_now }}"
  loop_control:
    label: "{{ item.address }}"
  changed_when: true
  when: item.address in keyway_leaving and item.replicas | difference(keyway_leaving) | length > 0

- name: Remove replicas
  ansible.builtin.command: >-
    keyway-cli node remove {{ item.1 }} --yes --username {{ keyway_redis_user }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  loop: "{{ keyway_shards_now | product(keyway_leaving) }}"
  loop_control:
    label: "{{ item.1 }}"
  changed_when: true
  when:
    - item.1 in [item.0.address] + item.0.replicas
    - ([item.0.address] + item.0.replicas) | difference(keyway_leaving) | length > 0
