# Upgrades a running proxy. Needs keyway_upgrades.
- name: Upgrade keyway-cli and the proxy
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
  vars:
    keyway_install: [keyway-cli, keyway-proxy]
    keyway_install_restarts: false

# A proxy reads the server's command definitions when it starts, so it also restarts after an upgrade of the server.
- name: Restart the proxy if it has changed
  ansible.builtin.import_tasks: restart.yml
  vars:
    keyway_proxy_restarts: >-
      {{ groups.get('keyway_shards', []) | map('extract', hostvars) | map(attribute='keyway_redis_apt', default={})
         | select('changed') | list | length > 0 }}

- name: Wait for the proxy to accept connections
  ansible.builtin.wait_for:
    host: "{{ keyway_ip }}"
    port: "{{ keyway_proxy_port }}"
    timeout: 30
