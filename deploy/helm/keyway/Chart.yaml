apiVersion: v2
name: keyway
description: Use a Redis Cluster as if it were a single Redis server
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.27.0-0"
keywords: [redis, valkey, proxy, cluster]
