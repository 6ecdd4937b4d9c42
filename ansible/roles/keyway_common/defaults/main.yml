# What all roles share. Set these in the inventory.

# The address by which the machines reach each other.
keyway_ip: "{{ ansible_host | default(inventory_hostname) }}"

# Folder on this machine with the .deb packages of `./dev package`. Empty: apt has them from a repository of yours.
keyway_packages: "{{ playbook_dir }}/../build-package/packages"

# Secrets. The first two must be set; without the third every client that reaches a proxy is let in.
keyway_secret: ""
keyway_redis_password: ""
keyway_requirepass: ""
# A second password for clients, while they change from one to the other.
keyway_requirepass_also: ""

# A free address of the proxies' network that one of them holds at any time (role keyway_address). Empty: none.
keyway_address: ""

# The user that Keyway is at the Redis nodes. All others are switched off there.
keyway_redis_user: keyway

keyway_redis_port: 6379
keyway_meta_port: 7380
keyway_proxy_port: 7379

# Where the metadata service is, for proxies and keyway-cli.
keyway_meta_nodes: >-
  {% for host in groups['keyway_meta'] -%}
  {{ hostvars[host].keyway_ip | default(hostvars[host].ansible_host | default(host)) }}:{{ keyway_meta_port }}
  {{- '' if loop.last else ',' -}}
  {%- endfor %}

# What keyway-cli needs beside its arguments.
keyway_cli_environment:
  KEYWAY_SECRET: "{{ keyway_secret }}"
  KEYWAY_CLUSTER_PASSWORD: "{{ keyway_redis_password }}"
  KEYWAY_REQUIREPASS: "{{ keyway_requirepass }}"

# The Redis node of this machine, for redis-cli with REDISCLI_AUTH.
keyway_redis_cli: redis-cli -e -h {{ keyway_ip }} -p {{ keyway_redis_port }} --user {{ keyway_redis_user }}
