# Runs one phase of rotate_secrets.yml on all hosts.
- name: Log in with the credentials of this phase
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: credentials

- name: Verify that the cluster is healthy
  ansible.builtin.include_tasks: check.yml
  when: inventory_hostname == groups['keyway_meta'][0] and (keyway_round == 1 or not ansible_check_mode)

- name: Update the passwords on the Redis nodes
  ansible.builtin.include_role:
    name: keyway_redis
    tasks_from: password
  when: inventory_hostname in groups['keyway_shards']

- name: Update the credentials on the metadata nodes
  ansible.builtin.include_role:
    name: keyway_meta
    tasks_from: configure
  when: inventory_hostname in groups['keyway_meta']

- name: Update the credentials on the proxies
  ansible.builtin.include_role:
    name: keyway_proxy
    tasks_from: configure
  when: inventory_hostname in groups['keyway_proxies']

# Both the old and the new credentials are valid at this point.
- name: Update the credentials of keyway-cli and Prometheus
  ansible.builtin.include_role:
    name: keyway_operations
  when: keyway_round == 2

- name: Record that this phase is complete
  block:
    - name: Write the progress file
      ansible.builtin.shell:
        cmd: |
          set -e
          umask 077
          mkdir -p /var/cache/keyway
          cat >/var/cache/keyway/rotation
        stdin: "{{ keyway_rotation }} {{ keyway_round }}"
      changed_when: true
      no_log: true # keyway_rotation is a hash of the passwords.
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot write /var/cache/keyway/rotation: {{ keyway_hidden_error }}"
