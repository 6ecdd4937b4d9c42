# Restarts the node if the restart marker exists. A primary fails over first.
- name: Restart Redis if its configuration changed
  ansible.builtin.script:
    cmd: restart_redis.sh {{ keyway_ip }}:{{ keyway_redis_port }} {{ redis_restart_note }}
    removes: "{{ redis_restart_note }}"
  environment: "{{ keyway_cli_environment | combine(redis_environment) }}"
  vars:
    redis_environment:
      REDIS_CLI: "{{ keyway_redis_cli }}"
      KEYWAY_META: "{{ keyway_meta_nodes }}"
  throttle: 1
