# Runs one phase of rotate_secrets.yml on all hosts.
- name: Verify that the cluster is healthy
  ansible.builtin.include_tasks: check.yml
  when: inventory_hostname == groups['keyway_meta'][0] and (keyway_round == 1 or not ansible_check_mode)

- name: Update the passwords on the Redis nodes
  ansible.builtin.include_role:
    name: redis_shard
    tasks_from: password
  when: inventory_hostname in groups['keyway_shards']

- name: Update the credentials on the metadata nodes and proxies
  ansible.builtin.include_role:
    name: "{{ item.0 }}"
    tasks_from: configure
  loop: [[keyway_meta, keyway_meta], [keyway_proxy, keyway_proxies]]
  when: inventory_hostname in groups[item.1]

- name: Record that this phase is complete
  ansible.builtin.shell: |
    umask 077
    mkdir -p /var/cache/keyway
    echo {{ keyway_rotation }} {{ keyway_round }} >/var/cache/keyway/rotation
  changed_when: true
