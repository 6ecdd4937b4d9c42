# For tasks/apply.yml of keyway_common.
keyway_redis_plan:
  kind: redis
  units: "{{ keyway_redis_own_nodes }}"
  server: "{{ keyway_redis_server }}"
  user: "{{ keyway_cluster_username }}"
  module: /usr/lib/keyway/keyway.so
  downtime: "{{ keyway_redis_downtime | bool }}"

# Matches the package versions that start with keyway_redis_version, with or without an epoch.
keyway_redis_version_pattern: "^([0-9]+:)?{{ keyway_redis_version | string | regex_replace('([.+])', '[\\1]') }}([^0-9]|$)"

# Needs check_host.yml. It cannot be the default of keyway_redis_maxmemory, which Ansible validates before any task runs.
keyway_redis_memory_limit: >-
  {{ (keyway_redis_room.stdout_lines[0] | int * 0.6 / keyway_redis_own_nodes | length) | int ~ 'mb'
     if keyway_redis_maxmemory == 'auto' else keyway_redis_maxmemory }}
