# Restarts each node whose restart marker exists, one at a time. A primary fails over first. This is also the handler.
- name: Restart Redis
  ansible.builtin.script:
    cmd: restart_redis.sh {{ keyway_node.address }} {{ keyway_node.service }} {{ keyway_node.restart_marker }} {{ keyway_node.log }}
    removes: "{{ keyway_node.restart_marker }}"
  environment: "{{ keyway_cli_environment | combine({'REDIS_CLI': keyway_redis_cli, 'KEYWAY_META': keyway_meta_nodes}) }}"
  loop: "{{ keyway_redis_own_nodes }}"
  loop_control: { loop_var: keyway_node, label: "{{ keyway_node.address }}" }
  throttle: 1
