- name: Restart Redis
  ansible.builtin.script: restart_redis.sh {{ keyway_ip }} {{ keyway_redis_port }} {{ keyway_redis_user }}
  environment:
    REDISCLI_AUTH: "{{ keyway_redis_password }}"
    KEYWAY_SECRET: "{{ keyway_secret }}"
    KEYWAY_META: "{{ keyway_meta_nodes }}"
  throttle: 1
