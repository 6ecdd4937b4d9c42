# Alert rules for Prometheus: name this file under rule_files. They take each `job` for one cluster.
groups:
  - name: keyway
    rules:
      - alert: KeywayProcessDown
        expr: up == 0 and on (job, instance) last_over_time(keyway_build_info[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "The process has ended, cannot be reached, or has another password. See its log."

      - alert: KeywayCertificateExpiring
        expr: keyway_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace the file and reload the service; no client is dropped."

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
          summary: "{{ $value | humanizePercentage }} of the commands at {{ $labels.instance }} fail"
          description: "These errors come from the cluster, not from applications. The proxy's log names the node."

      - alert: KeywayNodeDown
        expr: min by (job, node) (keyway_node_up) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Redis node {{ $labels.node }} is down for at least one proxy"
          description: "Start it, or remove it from the cluster."

      - alert: KeywayReplicationBroken
        expr: max by (job, node) (keyway_node_replication_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.node }} has no link to its primary"
          description: "It could not take over without loss. See its log."

      - alert: KeywayReplicaBehind
        expr: min by (job, node) (keyway_node_replication_lag_bytes) > 16 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.node }} is {{ $value | humanize1024 }}B behind"
          description: "A failover would lose that much. Look at its network and processor."

      - alert: KeywayNodeMemoryHigh
        expr: max by (job, node) (keyway_node_memory_bytes / (keyway_node_max_memory_bytes > 0)) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} uses {{ $value | humanizePercentage }} of its maxmemory"
          description: "Normal for a cache that evicts. Otherwise run keyway-cli bigkeys, or add a shard."

      - alert: KeywayShardSlow
        expr: histogram_quantile(0.99, sum by (job, shard, le) (rate(keyway_node_request_duration_seconds_bucket[5m]))) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 of shard {{ $labels.shard }} is {{ $value | humanizeDuration }}"
          description: "See the slow commands and hot keys on the status page."

      - alert: KeywayWorkerSaturated
        expr: max by (job, instance) (rate(keyway_worker_cpu_seconds_total[5m])) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A worker of {{ $labels.instance }} has no processor time left"
          description: "Add workers or proxies."

      - alert: KeywayClientsNearLimit
        expr: keyway_connected_clients / keyway_max_clients > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of maxclients"
          description: "See CLIENT LIST; raise maxclients, or set a timeout."

      - alert: KeywayAuthFailures
        expr: rate(keyway_auth_failures_total[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Logins keep failing at {{ $labels.instance }}"
          description: "ACL LOG shows from where."

      - alert: KeywayMetadataUnreachable
        expr: keyway_metadata_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reaches no leader of the metadata service"
          description: "Data is still served, locks are not. Run keyway-cli status."

  - name: keyway-meta
    rules:
      - alert: KeywayMetaNoLeader
        expr: max by (job) (keyway_meta_has_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The metadata service has no leader"
          description: "More than half of its nodes must run and reach each other."

      - alert: KeywayMetaMemberDown
        expr: keyway_meta_members_connected < keyway_meta_members and keyway_meta_is_leader == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader reaches only {{ $value }} metadata nodes"
          description: "keyway-cli status shows which one is missing."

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
          summary: "Commits take {{ $value | humanizeDuration }} at {{ $labels.instance }}"
          description: "Locks and failovers wait for them. Give the data folders faster disks."

      - alert: KeywayMetaDiskLow
        expr: keyway_meta_disk_free_bytes < 1024 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk left"
          description: "Make room for its data folder."

      - alert: KeywayClusterAtRisk
        expr: max by (job) (keyway_meta_warnings) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The next failure of a node may lose data or service"
          description: "keyway-cli status says why, and what to do."

      - alert: KeywaySlotMoveStalled
        expr: max by (job) (keyway_meta_slots_to_move > 0 and changes(keyway_meta_slots_to_move[30m]) == 0)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} slots are waiting to move"
          description: "keyway-cli ops shows whether the move is paused, or what it waits for."
