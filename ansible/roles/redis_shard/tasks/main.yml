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

- name: Configure Redis
  ansible.builtin.template:
    src: keyway.conf.j2
    dest: /etc/redis/keyway.conf
    owner: redis
    group: redis
    mode: "0640"
  diff: false # it has secrets
  notify: Restart Redis

- name: Have it read last, so that it wins
  ansible.builtin.lineinfile:
    path: /etc/redis/redis.conf
    line: include /etc/redis/keyway.conf
    regexp: ^include /etc/redis/keyway\.conf
  ignore_errors: "{{ ansible_check_mode }}" # before the first run there is no Redis
  notify: Restart Redis

- name: Start Redis
  ansible.builtin.systemd:
    name: redis-server
    enabled: true
    state: started
  ignore_errors: "{{ ansible_check_mode }}"

- name: Put changes into effect
  ansible.builtin.meta: flush_handlers
