# Prometheus alert rules. List this file under rule_files. The rules treat each `job` as one cluster.
groups:
  - name: keyway
    rules:
      - alert: KeywayProcessDown
        expr: up == 0 and on (job, instance) last_over_time(keyway_build_info[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "The process exited, is unreachable, or rejected the scrape password. Check its log."

      - alert: KeywayCertificateExpiring
        expr: keyway_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace the certificate and reload the service. Clients stay connected."

  - name: keyway-proxy
    rules:
      - alert: KeywaySlotsNotServed
        expr: keyway_slots_served < 16384
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} serves only {{ $value }} of 16384 slots"
          description: "A shard has no working primary. Run keyway-cli doctor."

      - alert: KeywayRequestsFailing
        expr: sum by (job, instance) (rate(keyway_errors_total{code=~"CLUSTERDOWN|INDOUBT|NOREPLICAS|OOM|TIMEOUT"}[5m]))
          / sum by (job, instance) (rate(keyway_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of commands on {{ $labels.instance }} are failing"
          description: "These errors come from the cluster, not from applications. Check the proxy's log to find the node."

      - alert: KeywayNodeDown
        expr: min by (job, node) (keyway_node_up) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Redis node {{ $labels.node }} is down for at least one proxy"
          description: "Restart the node, or remove it from the cluster."

      - alert: KeywayReplicationBroken
        expr: max by (job, node) (keyway_node_replication_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.node }} has no link to its primary"
          description: "A failover to this replica would lose data. Check its log."

      - alert: KeywayReplicaBehind
        expr: min by (job, node) (keyway_node_replication_lag_bytes) > 16 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.node }} is {{ $value | humanize1024 }}B behind"
          description: "A failover would lose the unreplicated writes. Check the replica's network and CPU."

      - alert: KeywayNodeMemoryHigh
        expr: max by (job, node) (keyway_node_memory_bytes / (keyway_node_max_memory_bytes > 0)) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} uses {{ $value | humanizePercentage }} of its maxmemory"
          description: "This is normal for a cache with eviction enabled. Otherwise run keyway-cli bigkeys, or add a shard."

      - alert: KeywayShardSlow
        expr: histogram_quantile(0.99, sum by (job, shard, le) (rate(keyway_node_request_duration_seconds_bucket[5m]))) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 latency of shard {{ $labels.shard }} is {{ $value | humanizeDuration }}"
          description: "See the slow commands and hot keys on the status page."

      - alert: KeywayWorkerSaturated
        expr: max by (job, instance) (rate(keyway_worker_cpu_seconds_total[5m])) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A worker on {{ $labels.instance }} is using over 90% of a CPU core"
          description: "Add workers or proxies."

      - alert: KeywayClientsNearLimit
        expr: keyway_connected_clients / keyway_max_clients > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of maxclients"
          description: "Check CLIENT LIST, then raise maxclients or set an idle timeout."

      - alert: KeywayAuthFailures
        expr: rate(keyway_auth_failures_total[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Authentication keeps failing on {{ $labels.instance }}"
          description: "Run ACL LOG to identify the clients."

      - alert: KeywayMetadataUnreachable
        expr: keyway_metadata_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach the metadata service leader"
          description: "Data is still served, but locks are unavailable. Run keyway-cli status."

  - name: keyway-meta
    rules:
      - alert: KeywayMetaNoLeader
        expr: max by (job) (keyway_meta_has_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The metadata service has no leader"
          description: "A majority of the metadata nodes must be running and able to reach each other."

      - alert: KeywayMetaMemberDown
        expr: keyway_meta_members_connected < keyway_meta_members and keyway_meta_is_leader == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader reaches only {{ $value }} metadata nodes"
          description: "Run keyway-cli status to find the unreachable node."

      - alert: KeywayMetaElections
        expr: max by (job) (changes(keyway_meta_term[15m])) > 4
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The metadata service keeps electing leaders"
          description: "Its disks or its network are too slow for election-timeout."

      - alert: KeywayMetaCommitsSlow
        expr: histogram_quantile(0.99, rate(keyway_meta_commit_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Commits take {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          description: "Slow commits delay locks and failovers. Move the data directories to faster disks."

      - alert: KeywayMetaDiskLow
        expr: keyway_meta_disk_free_bytes < 1024 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk left"
          description: "Free up space on the disk that holds its data directory."

      - alert: KeywayClusterAtRisk
        expr: max by (job) (keyway_meta_warnings) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The next node failure may cause data loss or an outage"
          description: "Run keyway-cli status for the cause and the fix."

      - alert: KeywaySlotMoveStalled
        expr: max by (job) (keyway_meta_slots_to_move > 0 and changes(keyway_meta_slots_to_move[30m]) == 0)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} slots are waiting to move"
          description: "Run keyway-cli ops to see whether the migration is paused or blocked."
