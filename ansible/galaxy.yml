namespace: keyway
name: keyway
# Keep this equal to the version in CMakeLists.txt.
version: 0.3.0
readme: README.md
authors:
  - The Keyway authors
description: Installs and operates Keyway, a proxy and metadata service for Redis Cluster and Valkey.
tags: [database, linux, redis, valkey]
# These can contain passwords or data.
build_ignore:
  - backups
  - group_vars
  - host_vars
  - inventory.yml
  - old.yml
  - "*.key"
  - "*.tar.gz"
  - ansible.cfg
