# What all roles share. Set these in the inventory.

# The address by which the machines reach each other.
keyway_ip: "{{ ansible_host | default(inventory_hostname) }}"

# Folder on this machine with the .deb packages of `./dev package`. Empty: apt has them from a repository of yours.
keyway_packages: "{{ playbook_dir }}/../build-package/packages"

# Secrets: of the metadata service, of the Redis nodes, and for clients (but see keyway_proxy_open).
keyway_secret: ""
keyway_redis_password: ""
keyway_requirepass: ""
# A second password for clients, while they change from one to the other.
keyway_requirepass_also: ""
# A user with all rights that you have made (ACL SETUSER), as which the playbooks log in at a proxy. Empty: `default`.
keyway_proxy_user: ""
keyway_proxy_password: ""

# Folder on this machine with ca.crt, and NAME.crt and NAME.key for each machine of the inventory: then every port speaks TLS only.
# Empty: none does.
keyway_tls: ""
keyway_tls_folder: /etc/keyway-tls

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
  KEYWAY_PROXY_USER: "{{ keyway_proxy_user }}"
  KEYWAY_PROXY_PASSWORD: "{{ keyway_proxy_password }}"
  KEYWAY_TLS: "{{ 'yes' if keyway_tls else 'no' }}"
  KEYWAY_TLS_CACERT: "{{ keyway_tls and keyway_tls_folder ~ '/ca.crt' }}"
  KEYWAY_TLS_CERT: "{{ keyway_tls and keyway_tls_folder ~ '/host.crt' }}"
  KEYWAY_TLS_KEY: "{{ keyway_tls and keyway_tls_folder ~ '/host.key' }}"

# The Redis node of this machine, for redis-cli with REDISCLI_AUTH.
keyway_redis_cli: >-
  redis-cli -e -h {{ keyway_ip }} -p {{ keyway_redis_port }} --user {{ keyway_redis_user }}
  {{ keyway_tls and '--tls --cacert {0}/ca.crt --cert {0}/host.crt --key {0}/host.key'.format(keyway_tls_folder) }}

# Redis, metadata node and proxy take the same lines; the number of the port follows.
keyway_port_directives: |-
  {% if keyway_tls %}
  tls-ca-cert-file {{ keyway_tls_folder }}/ca.crt
  tls-cert-file {{ keyway_tls_folder }}/host.crt
  tls-key-file {{ keyway_tls_folder }}/host.key
  tls-cluster yes
  tls-replication yes
  port 0
  tls-port
  {%- else %}port{% endif %}
