argument_specs:
  main:
    short_description: Install and configure the Redis or Valkey nodes of a host
    options:
      keyway_shard:
        type: raw
        description: Shard number of the host's only node. A primary and its replicas have the same number.
      keyway_redis_shards:
        type: list
        elements: int
        description: Shard numbers of several nodes, starting with the shard whose primary the host should run.
      keyway_redis_version:
        type: str
        description: Package version to pin. If empty, the playbooks never upgrade the server.
      keyway_redis_repository:
        type: str
        description: The server's apt repository, as URL, suite and components.
      keyway_redis_repository_key:
        type: str
        description: File on the control node with the repository's ASCII-armored signing key.
      keyway_redis_packages:
        type: str
        description: Directory on the control node with the server's .deb files.
      keyway_redis_maxmemory:
        type: str
        description: Value of maxmemory for each node. With auto, the nodes share 60% of RAM.
      keyway_redis_maxmemory_policy:
        type: str
        description: Eviction policy that applies when maxmemory is reached.
      keyway_redis_appendonly:
        type: bool
        description: Enable the append-only file (AOF).
      keyway_redis_appendfsync:
        type: str
        description: How often to fsync the AOF (always, everysec or no).
      keyway_redis_settings:
        type: dict
        description: Additional redis.conf directives.
      keyway_redis_overcommit:
        type: bool
        description: Set vm.overcommit_memory to 1.
      keyway_redis_downtime:
        type: bool
        description: Let a playbook restart a primary that has no replica.
