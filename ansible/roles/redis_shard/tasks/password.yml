# Changes the passwords of a running node without restarting it.
- name: Check memory and disk capacity
  ansible.builtin.import_tasks: room.yml

- name: Write the passwords to the Redis configuration
  ansible.builtin.template:
    src: keyway.conf.j2
    dest: /etc/redis/keyway.conf
    owner: redis
    group: redis
    mode: "0640"
  diff: false

- name: Apply the passwords to the running node
  ansible.builtin.shell:
    cmd: |
      set -e
      for user in {{ keyway_redis_user }} keyway-client; do
        {{ keyway_redis_cli }} ACL SETUSER $user resetpass {{ redis_password_rules | split | map('quote') | join(' ') }} </dev/null
      done
      {{ keyway_redis_cli }} -x CONFIG SET masterauth
    stdin: "{{ keyway_redis_password }}"
    stdin_add_newline: false
  environment:
    REDISCLI_AUTH: "{{ keyway_redis_password }}"
  changed_when: true
