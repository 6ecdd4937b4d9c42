# One round of rotate_secrets.yml, on all machines.
- name: Is all well
  ansible.builtin.include_tasks: check.yml
  when: inventory_hostname == groups['keyway_meta'][0] and (keyway_round == 1 or not ansible_check_mode)

- name: Redis nodes
  ansible.builtin.include_role:
    name: redis_shard
    tasks_from: password
  when: inventory_hostname in groups['keyway_shards']

- name: Metadata nodes and proxies
  ansible.builtin.include_role:
    name: "{{ item.0 }}"
    tasks_from: configure
  loop: [[keyway_meta, keyway_meta], [keyway_proxy, keyway_proxies]]
  when: inventory_hostname in groups[item.1]

- name: Note that the round is done
  ansible.builtin.shell: |
    umask 077
    mkdir -p /var/cache/keyway
    echo {{ keyway_rotation }} {{ keyway_round }} >/var/cache/keyway/rotation
  changed_when: true
