- name: Read the cluster status
  ansible.builtin.command: keyway-cli status --json --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_cluster_status
  changed_when: false
  check_mode: false
  failed_when: keyway_cluster_status.rc not in [0, 3, 4] and not ansible_check_mode
  retries: 20
  delay: 1
  until: keyway_cluster_status.rc in [0, 3, 4] or ansible_check_mode # The service does not exist before the first run.

- name: Compare the cluster with the inventory
  ansible.builtin.set_fact:
    keyway_cluster_known: >-
      {{ (keyway_cluster_status.stdout | from_json).nodes | map(attribute='address') | list if keyway_cluster_status.rc in [0, 3, 4] else [] }}
    keyway_cluster_wanted: "{{ keyway_redis_layout }}"

- name: Create the cluster
  ansible.builtin.command: >-
    keyway-cli create {{ keyway_cluster_wanted.values() | map('first') | join(' ') }}
    --username {{ keyway_cluster_username }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  changed_when: true
  when: keyway_cluster_known | length == 0

- name: Check that new shards can receive slots
  ansible.builtin.command: keyway-cli shard add {{ item | first }} --dry-run --username {{ keyway_cluster_username }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  loop: "{{ keyway_cluster_wanted.values() | list }}"
  changed_when: false
  when: keyway_rebalance | bool and keyway_cluster_known | length > 0 and item | intersect(keyway_cluster_known) | length == 0

# A migration can be planned only for a shard that has joined.
- name: Add new shards
  ansible.builtin.command: >-
    keyway-cli shard add {{ item | first }}
    {% for replica in item[1:] %}--replica {{ replica }} {% endfor %}--empty
    --username {{ keyway_cluster_username }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  loop: "{{ keyway_cluster_wanted.values() | list }}"
  register: keyway_cluster_added
  changed_when: true
  when: keyway_cluster_known | length > 0 and item | intersect(keyway_cluster_known) | length == 0

- name: Add new replicas
  ansible.builtin.command: >-
    keyway-cli node add {{ item.1 }} --replica-of {{ (item.0.all | intersect(keyway_cluster_known) + [item.0.all | first]) | first }}
    --username {{ keyway_cluster_username }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  loop: "{{ keyway_members_of_shards | subelements('all') }}"
  changed_when: true
  vars:
    keyway_members_of_shards: >-
      {%- set list = [] -%}
      {%- for shard in keyway_cluster_wanted.values() -%}{%- set _ = list.append({'all': shard}) -%}{%- endfor -%}
      {{ list }}
  when:
    - item.1 not in keyway_cluster_known
    - keyway_cluster_known | length == 0 or item.0.all | intersect(keyway_cluster_known) | length > 0
    - item.1 != item.0.all | first or keyway_cluster_known | length > 0

# A shard also has no slots if an earlier run was interrupted just after adding it. One migration fills all of them.
- name: Migrate slots to shards that have none
  ansible.builtin.include_tasks: migrate.yml
  vars:
    keyway_cluster_empty: >-
      {{ keyway_cluster_added.results | select('changed') | map(attribute='item.0') | list
         + (keyway_cluster_status.stdout | from_json).nodes | selectattr('role', 'eq', 'primary') | selectattr('slots', 'eq', 0)
         | map(attribute='address') | list }}
    keyway_cluster_migration: shard add {{ keyway_cluster_empty | first }}
  when:
    - keyway_rebalance | bool and keyway_cluster_known | length > 0
    - keyway_cluster_empty | length > 0

- name: Place the primaries
  ansible.builtin.import_tasks: place_primaries.yml
