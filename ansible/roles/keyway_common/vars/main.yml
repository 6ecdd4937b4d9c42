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
        'host': host, 'shard': shard | string, 'rank': loop.index, 'name': name, 'port': port, 'address': ip ~ ':' ~ port,
        'service': server ~ '-server' ~ (name and '@' ~ name),
        'conf': '/etc/' ~ server ~ '/' ~ server ~ suffix ~ '.conf',
        'keyway_conf': '/etc/' ~ server ~ '/keyway' ~ suffix ~ '.conf',
        'dir': '/var/lib/' ~ server ~ (name and '/' ~ name),
        'log': '/var/log/' ~ server ~ '/' ~ server ~ '-server' ~ suffix ~ '.log',
        'restart_marker': '/run/keyway-restart-redis' ~ suffix}) -%}
  {%- endfor -%}
  {%- endfor -%}
  {{ nodes }}

# The nodes on this host.
keyway_redis_own_nodes: "{{ keyway_redis_nodes | selectattr('host', 'eq', inventory_hostname) | list }}"

# The addresses of each shard's nodes, by shard. The intended primary is first.
keyway_redis_layout: >-
  {%- set shards = {} -%}
  {%- for node in keyway_redis_nodes | sort(attribute='rank') -%}
  {%- set _ = shards.setdefault(node.shard, []).append(node.address) -%}
  {%- endfor -%}
  {{ shards }}

# Shell condition: keyway-SERVICE is running, and its binary or SERVICE.conf has changed since the process started. Unlike
# a notification, this also catches a change that an interrupted run left unapplied.
# Use it as keyway_is_outdated | replace('SERVICE', 'meta').
keyway_is_outdated: >-
  systemctl --quiet is-active keyway-SERVICE &&
  began=$(systemctl show --value --timestamp=us+utc --property=ExecMainStartTimestamp keyway-SERVICE) &&
  { [ -n "$(find /etc/keyway/SERVICE.conf -newermt "$began")" ] ||
  [ ! "/proc/$(systemctl show --value --property=MainPID keyway-SERVICE)/exe" -ef /usr/bin/keyway-SERVICE ]; }
