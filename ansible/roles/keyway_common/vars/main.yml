# Every Redis node in the inventory. The node of keyway_shard is the package's default service. The nodes of
# keyway_redis_shards are instances of its template unit, and their ports follow from the shard, so that they never change.
keyway_redis_nodes: >-
  {%- set nodes = [] -%}
  {%- for host in groups.get('keyway_shards', []) -%}
  {%- set of = hostvars[host] -%}
  {%- set ip = of.keyway_ip | default(of.ansible_host | default(host)) -%}
  {%- set server = of.keyway_redis_server | default(keyway_redis_server) -%}
  {%- set single = [of.keyway_shard] if of.keyway_shard | default('') | string else [] -%}
  {%- for shard in single + of.keyway_redis_shards | default([]) | list -%}
  {%- set name = '' if loop.index <= single | length else 'shard' ~ shard -%}
  {%- set suffix = name and '-' ~ name -%}
  {%- set port = keyway_redis_port | int + (shard | int if name else 0) -%}
  {%- set _ = nodes.append({
        'host': host, 'shard': shard | string, 'rank': loop.index, 'name': name, 'port': port,
        'address': ('[' ~ ip ~ ']' if ':' in ip else ip) ~ ':' ~ port,
        'service': server ~ '-server' ~ (name and '@' ~ name),
        'conf': '/etc/' ~ server ~ '/' ~ server ~ suffix ~ '.conf',
        'keyway_conf': '/etc/' ~ server ~ '/keyway' ~ suffix ~ '.conf',
        'dir': '/var/lib/' ~ server ~ (name and '/' ~ name),
        'log': '/var/log/' ~ server ~ '/' ~ server ~ '-server' ~ suffix ~ '.log'}) -%}
  {%- endfor -%}
  {%- endfor -%}
  {{ nodes }}

# The address of each metadata and proxy host in the form that precedes a port: an IPv6 address is in brackets.
keyway_common_hosts: >-
  {%- set hosts = {} -%}
  {%- for host in groups.get('keyway_meta', []) + groups.get('keyway_proxies', []) -%}
  {%- set ip = hostvars[host].keyway_ip | default(hostvars[host].ansible_host | default(host)) | string -%}
  {%- set _ = hosts.update({host: '[' ~ ip ~ ']' if ':' in ip else ip}) -%}
  {%- endfor -%}
  {{ hosts }}
keyway_common_own_host: "{{ '[' ~ keyway_ip ~ ']' if ':' in keyway_ip else keyway_ip }}"

# The nodes on this host.
keyway_redis_own_nodes: "{{ keyway_redis_nodes | selectattr('host', 'eq', inventory_hostname) | list }}"

# The addresses of each shard's nodes, by shard. The intended primary is first.
keyway_redis_layout: >-
  {%- set shards = {} -%}
  {%- for node in keyway_redis_nodes | sort(attribute='rank') -%}
  {%- set _ = shards.setdefault(node.shard, []).append(node.address) -%}
  {%- endfor -%}
  {{ shards }}

# What tasks/check_system.yml has found.
keyway_common_has_archive: "{{ 'archive' in keyway_common_system.stdout.split() }}"
keyway_common_has_apt: "{{ 'apt' in keyway_common_system.stdout.split() }}"
keyway_common_apt_architecture: "{{ keyway_common_system.stdout.split() | last }}"

# Exists on a proxy's host from the upgrade of a server until rolling_upgrade.yml has restarted that proxy.
keyway_common_restart_marker: /var/cache/keyway-proxy.restart

# True if the roles must leave the services and their configuration alone. restore.yml sets keyway_validates_only.
keyway_common_dry_run: "{{ ansible_check_mode or keyway_validates_only | default(false) }}"

# What files/apply.py needs to know for every component.
keyway_common_plan_context:
  directory: "{{ keyway_credentials_dir }}"
  meta: "{{ keyway_meta_nodes }}"
  timeout: "{{ keyway_restart_timeout }}"
  phase: "{{ keyway_round | default(0) }}" # of a rotation
  dry_run: "{{ keyway_common_dry_run }}"
  replaces_all: "{{ keyway_replaces_all | default(false) }}"
