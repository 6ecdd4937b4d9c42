- name: Look at the memory
  ansible.builtin.setup:
    gather_subset: ["!all", hardware]
    filter: ansible_memtotal_mb
  when: ansible_memtotal_mb is not defined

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
  notify: Restart Redis

- name: Have it read last, so that it wins
  ansible.builtin.lineinfile:
    path: /etc/redis/redis.conf
    line: include /etc/redis/keyway.conf
    regexp: ^include /etc/redis/keyway\.conf
  notify: Restart Redis

- name: Start Redis
  ansible.builtin.systemd:
    name: redis-server
    enabled: true
    state: started

- name: Put changes into effect
  ansible.builtin.meta: flush_handlers
