# Changes the passwords of running nodes without restarting them.
- name: Check the inventory and the host
  ansible.builtin.import_tasks: check_host.yml

- name: Prepare the Keyway settings
  ansible.builtin.import_tasks: write_settings.yml

- name: Write the passwords to the configuration
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: apply
  vars:
    keyway_common_plan: "{{ keyway_redis_plan | combine({'action': 'rotate'}) }}"

# The password hashes also stay off the command line: the shell reads them from the file and pipes them to redis-cli.
- name: Apply the passwords to the running nodes
  ansible.builtin.shell:
    cmd: |
      set -eo pipefail
      hashes=$(grep -m 1 '^user {{ keyway_cluster_username }} on ' {{ keyway_node.conf }} | grep -oE '#[0-9a-f]{64}' | tr '\n' ' ')
      for user in {{ keyway_cluster_username }} keyway-client; do
        reply=$(echo "ACL SETUSER $user resetpass $hashes" | {{ keyway_redis_cli }})
        [ "$reply" = OK ] || { echo "Cannot change the password of the Redis user $user: $reply" >&2; exit 1; }
      done
      {{ keyway_redis_cli }} -x CONFIG SET masterauth <{{ keyway_credentials_dir }}/cluster-password
    executable: /bin/bash
  loop: "{{ keyway_redis_own_nodes }}"
  loop_control: { loop_var: keyway_node, label: "{{ keyway_node.address }}" }
  changed_when: true
