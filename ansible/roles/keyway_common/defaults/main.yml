# Variables that all roles share. Set them in the inventory.

# Address that the other hosts use to connect to this host.
keyway_ip: "{{ ansible_host | default(inventory_hostname) }}"

# Directory on the control node that contains the .deb files from `./dev package`. The default works only in a clone of
# the repository. Set it to "" to install from an apt repository that you have configured on the hosts.
keyway_packages: "{{ playbook_dir }}/../build-package/packages"

# Path on the control node of the portable archive, keyway-VERSION-linux-ARCH.tar.gz. If set, keyway_packages is ignored.
keyway_archive: ""

# The server that the shards run: redis or valkey. It cannot change on a host that already has nodes.
keyway_redis_server: redis

# The metadata secret (at least 8 characters), the Redis password, and the password for clients.
# All three are required, but see keyway_proxy_open.
keyway_meta_secret: ""
keyway_cluster_password: ""
keyway_requirepass: ""
# A second client password that the proxies accept during a rotation.
keyway_requirepass_also: ""
# Proxy user for the playbooks. Create it with ACL SETUSER and grant it all permissions. If empty, they use `default`.
keyway_proxy_user: ""
keyway_proxy_password: ""

# Directory on the control node that contains ca.crt, and NAME.crt and NAME.key for each inventory host. If set, all
# Redis and Keyway ports require TLS. The files are copied to keyway_tls_folder on each host.
keyway_tls: ""
keyway_tls_folder: /etc/keyway-tls

# Virtual IP for the proxies: an unused address on their subnet. If empty, keepalived is not installed.
keyway_address: ""

# Inventory name of the proxy or metadata host that runs Prometheus. If empty, Prometheus is not installed.
keyway_prometheus_host: ""
# This password grants access only to the metrics.
keyway_prometheus_password: "{{ ('prometheus ' ~ keyway_meta_secret) | hash('sha256') }}"

# Password of the read-only login for the status pages of the proxies and the metadata nodes. If empty, there is none.
keyway_status_password: ""
# With keyway_tls, whether the status pages, the metrics and the health checks require a client certificate.
keyway_metrics_client_certificates: false

# ACL user that Keyway uses on the Redis nodes. The keyway_redis role creates it and disables the default user.
keyway_cluster_username: keyway

keyway_redis_port: 6379
keyway_meta_port: 7380
keyway_proxy_port: 7379

# Seconds that a restarted service may take to be ready. The time that Redis spends loading or receiving data does not count.
keyway_restart_timeout: 300

# Addresses of the metadata nodes, for the proxies and keyway-cli.
keyway_meta_nodes: >-
  {% for host in groups['keyway_meta'] -%}
  {{ keyway_common_hosts[host] }}:{{ keyway_meta_port }}
  {{- '' if loop.last else ',' -}}
  {%- endfor %}

# Directory on each host for the passwords that the playbooks use. Only root can read it, and a reboot deletes it.
keyway_credentials_dir: /run/keyway-ansible

# Environment for keyway-cli. Ansible puts it on a command line, so it must not contain secrets.
keyway_cli_environment:
  KEYWAY_CREDENTIALS: "{{ keyway_credentials_dir }}/credentials.conf"
  KEYWAY_TLS: "{{ 'yes' if keyway_tls else 'no' }}"
  KEYWAY_TLS_CACERT: "{{ keyway_tls and keyway_tls_folder ~ '/ca.crt' }}"
  KEYWAY_TLS_CERT: "{{ keyway_tls and keyway_tls_folder ~ '/host.crt' }}"
  KEYWAY_TLS_KEY: "{{ keyway_tls and keyway_tls_folder ~ '/host.key' }}"

# Shell command that logs in to keyway_node, which is an item of keyway_redis_own_nodes, or else to this host's first node.
keyway_redis_cli: >-
  REDISCLI_AUTH="$(cat {{ keyway_credentials_dir }}/cluster-password)"
  {{ keyway_redis_server }}-cli -e -h {{ keyway_ip }} -p {{ (keyway_node | default(keyway_redis_own_nodes[0])).port }} --user {{ keyway_cluster_username }}
  {{ keyway_tls and '--tls --cacert {0}/ca.crt --cert {0}/host.crt --key {0}/host.key'.format(keyway_tls_folder) }}

# For the `rescue` section of a task with no_log: its error message, without its arguments.
keyway_hidden_error: >-
  {% set result = ansible_failed_result.results | default([]) | select('failed') | first | default(ansible_failed_result) -%}
  {{ result.stderr | default('') or result.msg | default('unknown error') }}

# Port and TLS directives, which are the same for Redis, keyway-meta and keyway-proxy. Templates append the port number.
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
