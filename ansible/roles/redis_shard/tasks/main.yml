- name: Is there room
  ansible.builtin.import_tasks: room.yml

- name: Install keyway-cli
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
  vars:
    keyway_install: [keyway-cli]

- name: Install Redis
  ansible.builtin.apt:
    name: [redis-server, redis-tools]
    update_cache: true
    cache_valid_time: 3600

- name: Bring the certificates
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: tls
  vars:
    keyway_tls_user: redis
  when: keyway_tls | length > 0

# `validate` runs just before a file is changed. Unlike a handler, its note outlives a run that is interrupted.
- name: Configure Redis
  ansible.builtin.template:
    src: keyway.conf.j2
    dest: /etc/redis/keyway.conf
    owner: redis
    group: redis
    mode: "0640"
    validate: touch {{ redis_restart_note }} %s
  diff: false # it has secrets

- name: Have it read last, so that it wins
  ansible.builtin.lineinfile:
    path: /etc/redis/redis.conf
    line: include /etc/redis/keyway.conf
    regexp: ^include /etc/redis/keyway\.conf
    validate: touch {{ redis_restart_note }} %s
  ignore_errors: "{{ ansible_check_mode }}" # before the first run there is no Redis

- name: Start Redis
  ansible.builtin.systemd:
    name: redis-server
    enabled: true
    state: started
  ignore_errors: "{{ ansible_check_mode }}"

- name: Restart Redis where its configuration has changed
  ansible.builtin.script:
    cmd: restart_redis.sh {{ keyway_ip }}:{{ keyway_redis_port }} {{ redis_restart_note }}
    removes: "{{ redis_restart_note }}"
  environment: "{{ keyway_cli_environment | combine(redis_environment) }}"
  vars:
    redis_environment:
      REDIS_CLI: "{{ keyway_redis_cli }}"
      REDISCLI_AUTH: "{{ keyway_redis_password }}"
      KEYWAY_META: "{{ keyway_meta_nodes }}"
  throttle: 1

# Each time, since a run may have been interrupted before it. No connection is closed.
- name: Have the certificates read again
  ansible.builtin.command: "{{ keyway_redis_cli }} CONFIG SET tls-cert-file {{ keyway_tls_folder }}/host.crt"
  environment:
    REDISCLI_AUTH: "{{ keyway_redis_password }}"
  changed_when: false
  when: keyway_tls | length > 0 and not ansible_check_mode
