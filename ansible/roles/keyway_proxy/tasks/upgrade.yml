# Upgrades a running proxy. Needs keyway_upgrades.
- name: Upgrade keyway-cli and the proxy
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
  vars:
    keyway_common_install: [keyway-cli, keyway-proxy]

# A proxy reads the server's command definitions when it starts, so it also restarts after an upgrade of the server.
- name: Restart the proxy if it has changed
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: apply
  vars:
    keyway_common_plan: "{{ keyway_proxy_plan | combine({'staged': false, 'force': keyway_common_new_servers | length > 0}) }}"
    keyway_common_new_servers: >-
      {{ groups.get('keyway_shards', []) | map('extract', hostvars) | map(attribute='keyway_redis_apt', default={})
         | select('changed') | list }}

- name: Wait for the proxy to accept connections
  ansible.builtin.wait_for:
    host: "{{ keyway_ip }}"
    port: "{{ keyway_proxy_port }}"
    timeout: 30
