# Changes the passwords of a running node without restarting it.
- name: Check memory and disk capacity
  ansible.builtin.import_tasks: check_capacity.yml

- name: Write the passwords to the Redis configuration
  block:
    - name: Write keyway.conf
      ansible.builtin.template:
        src: keyway.conf.j2
        dest: /etc/redis/keyway.conf
        owner: redis
        group: redis
        mode: "0640"
      diff: false
      no_log: true
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot write /etc/redis/keyway.conf: {{ keyway_hidden_error }}"

# The password hashes also stay off the command line: the shell reads them from the file and pipes them to redis-cli.
- name: Apply the passwords to the running node
  ansible.builtin.shell:
    cmd: |
      set -eo pipefail
      hashes=$(grep -m 1 '^user {{ keyway_redis_user }} on ' /etc/redis/keyway.conf | grep -oE '#[0-9a-f]{64}' | tr '\n' ' ')
      for user in {{ keyway_redis_user }} keyway-client; do
        reply=$(echo "ACL SETUSER $user resetpass $hashes" | {{ keyway_redis_cli }})
        [ "$reply" = OK ] || { echo "Cannot change the password of the Redis user $user: $reply" >&2; exit 1; }
      done
      {{ keyway_redis_cli }} -x CONFIG SET masterauth <{{ keyway_credentials_dir }}/redis-password
    executable: /bin/bash
  changed_when: true
