# Prometheus alert rules. List this file under rule_files. The rules treat each `job` as one cluster.
# docs/operate/alerts.md has a runbook for each alert.
groups:
  - name: keyway
    rules:
      # The hosts that the metadata leader reports as down. One alert for a host replaces those for its processes.
      # Without a leader, this is empty, and no alert is replaced.
      - record: keyway:host_down
        expr: max by (job, host_address) (keyway_meta_host_down == 1 and on (job, instance) keyway_meta_is_leader == 1)

      # A clean shutdown drains the host too, so a drained host that stays down must still alert.
      - alert: KeywayHostDown
        expr: keyway:host_down unless on (job, host_address)
          (keyway_meta_host_drained == 1 and on (job, instance) keyway_meta_is_leader == 1
          unless on (job, host_address) keyway:host_down offset 15m)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Host {{ $labels.host_address }} is down"
          description: >-
            None of its processes responds (
            {{- range $i, $row := printf "max by (kind) (keyway_meta_host_processes{job='%s', host_address='%s'}) > 0" $labels.job $labels.host_address | query | sortByLabel "kind" -}}
            {{ if $i }}, {{ end }}{{ $row | label "kind" }}: {{ $row | value }}{{ end }}).
            Another failure may cause an outage. Start the host and its services, or check its network. Run `keyway-cli
            status` to see the affected shards.

      - alert: KeywayHostDrained
        expr: max by (job, host_address) (keyway_meta_host_drained) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Host {{ $labels.host_address }} has been in planned maintenance for over 30 minutes"
          description: >-
            The other hosts carry its load. If it is down, another failure may cause an outage. Finish the maintenance,
            and run `keyway-cli host resume {{ $labels.host_address }}`.

      - alert: KeywayProcessDown
        expr: up == 0 and on (job, instance) last_over_time(keyway_build_info[1d])
          unless on (instance) (label_replace(up, "host_address", "$1", "instance", "\\[?(.*?)\\]?:[0-9]+")
          and on (host_address) keyway:host_down)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape the Keyway process at {{ $labels.instance }}"
          description: >-
            If the process is down, it is not serving clients. Its other alerts cannot fire. Check that it is running
            and reachable, and that the scrape password is correct.

      - alert: KeywayCertificateExpiring
        expr: keyway_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A TLS certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            New TLS connections will fail after it expires. Replace the certificate and key files, then reload the
            service.

  - name: keyway-proxy
    rules:
      - alert: KeywaySlotsNotServed
        expr: keyway_slots_served < 16384
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Proxy {{ $labels.instance }} can serve only {{ $value }} of 16384 slots"
          description: >-
            Commands on keys in the other slots fail. Run `keyway-cli doctor` to find the shard without a working
            primary. Start its nodes if they have stopped, but do not restart one that is loading its data.

      - alert: KeywayRequestsFailing
        expr: sum by (job, instance) (rate(keyway_errors_total{code=~"CLUSTERDOWN|INDOUBT|NOREPLICAS|OOM|TIMEOUT"}[5m]))
          / sum by (job, instance) (rate(keyway_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of commands on proxy {{ $labels.instance }} fail with cluster errors"
          description: >-
            Applications are receiving CLUSTERDOWN, INDOUBT, NOREPLICAS, OOM or TIMEOUT errors. Check the proxy's log to
            find the Redis node, and run `keyway-cli doctor`.

      - alert: KeywayTransactionParked
        expr: max by (job) (keyway_cross_slot_parked_slots) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A parked transaction holds locks in {{ $value }} slots"
          description: >-
            A node failed twice while it ran the transaction, and commands on its keys fail. Run `keyway-cli
            transactions list`, then retry or abort it. Keyway may retry it once, a minute after the nodes are back.

      - alert: KeywayScriptHoldsToken
        expr: max by (job) (keyway_cross_slot_token_held_seconds) > 30
        labels: {severity: critical}
        annotations:
          summary: "One script has held the token for {{ $value }} seconds"
          description: >-
            Its keys are locked, and all other scripts that switch shards for undeclared keys wait or time out. Run
            `keyway-cli transactions list`, and abort the script if it is endless.

      - alert: KeywayNodeDown
        expr: min by (job, node) (keyway_node_up) == 0
          unless on (node) (label_replace(keyway_node_up, "host_address", "$1", "node", "\\[?(.*?)\\]?:[0-9]+")
          and on (host_address) keyway:host_down)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Redis node {{ $labels.node }} has failed or is unreachable from at least one proxy"
          description: >-
            Its shard has reduced redundancy, or is unavailable if the node is still the primary. Unless `keyway-cli
            status` shows that it is loading its data, restart or replace it.

      - alert: KeywayReplicationBroken
        expr: max by (job, node) (keyway_node_replication_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The replication link of replica {{ $labels.node }} is down"
          description: >-
            New writes are not reaching this replica, so it cannot protect them if the primary fails. Check the
            replica's log for connection or authentication errors.

      - alert: KeywayReplicaBehind
        expr: min by (job, node) (keyway_node_replication_lag_bytes) > 16 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.node }} is {{ $value | humanize1024 }}B behind its primary"
          description: >-
            Writes are slow, or have one copy less. Check the replica's CPU, disk and network.

      - alert: KeywayNodeMemoryHigh
        expr: >-
          max by (job, node) (keyway_node_memory_bytes / (keyway_node_max_memory_bytes > 0)) > 0.9
          unless on (job, node) keyway_node_is_cache == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Redis node {{ $labels.node }} is using {{ $value | humanizePercentage }} of its maxmemory"
          description: >-
            At the limit, Redis rejects writes. Run `keyway-cli memory`, then delete data, raise maxmemory or add a shard.

      - alert: KeywayShardMemoryHigh
        expr: >-
          max by (job, shard) (
            keyway_node_memory_bytes / (keyway_node_max_memory_bytes > 0) and keyway_node_primary == 1 and keyway_node_is_cache == 0
          ) > 2 / 3
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} is using {{ $value | humanizePercentage }} of its maxmemory"
          description: >-
            Migrating slots needs spare memory, so add a shard now, or raise maxmemory. If other shards have room, run
            `keyway-cli rebalance`.

      - alert: KeywayShardCpuHigh
        expr: max by (job, shard) (rate(keyway_node_cpu_seconds_total[5m]) and keyway_node_primary == 1) > 2 / 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} is using {{ $value | humanizePercentage }} of a CPU core"
          description: >-
            A shard runs its commands on one core, and migrating slots needs some of it. Add a shard now. If other shards
            have room, run `keyway-cli rebalance`.

      - alert: KeywayNodeDiskLow
        expr: >-
          min by (job, node) (
            keyway_node_disk_free_bytes < keyway_node_memory_bytes + clamp_max(keyway_node_disk_size_bytes / 10, 1024 * 1024 * 1024)
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Redis node {{ $labels.node }} has only {{ $value | humanize1024 }}B of free disk space"
          description: >-
            Saving needs space for a second copy of the data, and a node with a full disk rejects writes. Free up space, or
            enlarge the disk.

      - alert: KeywayShardSlow
        expr: histogram_quantile(0.99, sum by (job, shard, le) (rate(keyway_node_request_duration_seconds_bucket[5m]))) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 latency of shard {{ $labels.shard }} is {{ $value | humanizeDuration }}"
          description: >-
            Commands on this shard's keys are slow and may time out. Check the slow commands and hot keys on the status
            page.

      - alert: KeywayWorkerSaturated
        expr: max by (job, instance) (rate(keyway_worker_cpu_seconds_total[5m])) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A worker thread of proxy {{ $labels.instance }} is using over 90% of a CPU core"
          description: >-
            Latency will rise for the clients of that worker. Raise 'workers' if the host has idle cores, or add
            proxies.

      - alert: KeywayClientsNearLimit
        expr: keyway_connected_clients / keyway_max_clients > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Proxy {{ $labels.instance }} has reached {{ $value | humanizePercentage }} of maxclients"
          description: >-
            At the limit, the proxy rejects new connections. Check `KEYWAY CLIENTS` for leaked connections, then raise
            'maxclients' or set 'timeout'.

      - alert: KeywayAuthFailures
        expr: rate(keyway_auth_failures_total[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Clients are repeatedly failing to authenticate to proxy {{ $labels.instance }}"
          description: >-
            An application has outdated credentials, or a client is guessing passwords. Run `ACL LOG` to identify the
            clients, then update or block them.

      - alert: KeywayMetadataUnreachable
        expr: keyway_metadata_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Proxy {{ $labels.instance }} cannot reach the metadata service leader"
          description: >-
            The proxy still serves data, but locks are unavailable through it. Run `keyway-cli status`, then check the
            proxy's log, 'meta-nodes' and 'meta-secret'.

  - name: keyway-meta
    rules:
      - alert: KeywayMetaNoLeader
        expr: max by (job) (keyway_meta_has_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The metadata service has no leader"
          description: >-
            Automatic failover, locks and slot migrations are unavailable. Make sure that a majority of the metadata
            nodes are running and can reach each other.

      - alert: KeywayClusterDown
        expr: max by (job) (keyway_meta_unavailable_slots > 0 and keyway_meta_is_leader == 1)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The cluster is down: {{ $value }} of 16384 slots are unavailable"
          description: >-
            Commands on keys in these slots fail. Run `keyway-cli status` to find the shard. Start its primary if it has
            stopped. If it is loading its data, wait: the status shows the time left.

      - alert: KeywayWritesRejected
        expr: max by (job) (keyway_meta_primaries_rejecting_writes) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A Redis primary rejects writes"
          description: >-
            Clients cannot write to the keys of its shard. Run `keyway-cli status` to see the node, the cause and the fix.

      - alert: KeywayNodeDiskFailed
        expr: max by (job) (keyway_meta_redis_nodes_with_disk_failure) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A Redis node cannot write to disk, or has exited for that reason"
          description: >-
            Its shard may have one copy fewer. Run `keyway-cli doctor` to find the node. Free up space on its disk, then start it again.

      - alert: KeywaySafetyStepFailed
        expr: max by (job) (keyway_meta_failed_safety_steps) > 0
        labels: {severity: critical}
        annotations:
          summary: "A safety step or an assertion has failed on a Redis node"
          description: >-
            Its shard could lose writes. Run `keyway-cli status` to see the node, the step, the impact and the fix.

      - alert: KeywayNoInSyncReplica
        expr: max by (job, shard) (keyway_meta_shard_in_sync_replicas == 0 and keyway_meta_shard_replicas > 0
          and on (job, instance) keyway_meta_is_leader == 1
          unless (keyway_meta_shard_replica_hosts_down == 1 and on (job) keyway:host_down)) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Shard {{ $labels.shard }} has no in-sync replica"
          description: >-
            New writes have only one copy, and a failover would lose data. The age of the best replica's data is
            {{ with printf "min(keyway_meta_shard_replica_age_seconds{job='%s', shard='%s'})" $labels.job $labels.shard | query -}}
            {{ . | first | value | humanizeDuration }}{{ else }}unknown{{ end }}. Run `keyway-cli status` for the cause.

      - alert: KeywayFailoverLossHigh
        expr: max by (job, shard) (keyway_meta_shard_failover_loss_bytes) > 16 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The in-sync replicas of shard {{ $labels.shard }} lack {{ $value | humanize1024 }}B of writes"
          description: >-
            Durable writes wait for them, and a crash would lose those with 'durable off'. Check the replicas' CPU, disk
            and network, or add a shard.

      - alert: KeywayFailoverImpaired
        expr: max by (job) (keyway_meta_failover_problems) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A metadata node cannot do its part in a failover"
          description: >-
            A primary that fails now may not be replaced. Run `keyway-cli status` for the cause, then check that node's
            'cluster-username', 'cluster-password', TLS settings and Redis permissions.

      - alert: KeywayFailoverPaused
        expr: max by (job) (keyway_meta_failover_paused) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Automatic failover is paused"
          description: >-
            A primary that fails is not replaced, so its shard stays unavailable. Run `keyway-cli failover resume` when
            the maintenance is done.

      - alert: KeywayMetaMemberDown
        expr: keyway_meta_members_connected < keyway_meta_members and keyway_meta_is_leader == 1
          unless on (job, instance) (keyway_meta_members - keyway_meta_members_connected == on (job, instance)
          sum by (job, instance) (keyway_meta_host_processes{kind="metadata"} and on (job, host_address) keyway:host_down))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Metadata leader {{ $labels.instance }} cannot reach all members (connected, including itself: {{ $value }})"
          description: >-
            Another failure may leave the service without a quorum. Run `keyway-cli meta list` to find the unreachable
            node, then restart or replace it.

      - alert: KeywayMetaElections
        expr: max by (job) (changes(keyway_meta_term[15m])) > 4
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The metadata service is holding frequent leader elections"
          description: >-
            Locks and failovers stall during each election. Check the metadata hosts for slow disks, CPU saturation and
            packet loss, or raise 'election-timeout'.

      - alert: KeywayMetaCommitsSlow
        expr: histogram_quantile(0.99, rate(keyway_meta_commit_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 commit latency of metadata node {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: >-
            Slow commits delay locks and failovers. Check the disk and network latency of the metadata nodes, and move
            their data directories to faster disks if needed.

      - alert: KeywayMetaDiskLow
        expr: keyway_meta_disk_free_bytes < 1024 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Metadata node {{ $labels.instance }} has only {{ $value | humanize1024 }}B of free disk space"
          description: >-
            The node exits when less than 16 MiB is free. Free up space on the file system of its data directory.

      - alert: KeywayLockQuotaHigh
        expr: max by (job) (keyway_meta_lock_bytes / keyway_meta_lock_quota_bytes) > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Locks use {{ $value | humanizePercentage }} of their storage quota in the metadata service"
          description: >-
            At the quota, new locks are rejected. Run `keyway-cli lock list` to find unused locks, and release them.

      - alert: KeywayFamilyOutgrowsShard
        expr: max by (job) (keyway_meta_outgrown_shards) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A shard that stores a learned key family is filling up faster than the others"
          description: >-
            A family cannot span shards, so this shard may run out of memory. Run `keyway-cli status` to see the shard
            and the family.

      - alert: KeywayClusterAtRisk
        expr: max by (job) (keyway_meta_warnings) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The metadata service reports unresolved cluster warnings"
          description: >-
            The next node failure may cause data loss or an outage. Run `keyway-cli status` to see each warning and its
            fix.

      - alert: KeywayScriptsRejected
        expr: max by (job) (keyway_meta_primaries_rejecting_scripts) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A Redis primary cannot run scripts"
          description: >-
            Scripts, slot migration and cross-slot operations fail on its shard. Run `keyway-cli status` to see the
            node and its error. Unless an ACL denies the script, run `keyway-cli failover` for that shard.

      - alert: KeywayModuleMissing
        expr: max by (job) (keyway_meta_redis_nodes_without_module) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A Redis node runs without the Keyway module"
          description: >-
            Such a replica is not promoted, and such a primary ignores locks and fails cross-slot writes. Run
            `keyway-cli status` to see the node. Add 'loadmodule' for keyway.so to its configuration, and restart it.

      - alert: KeywaySlotMoveStalled
        expr: max by (job) (keyway_meta_slots_to_move > 0 and changes(keyway_meta_slots_to_move[30m]) == 0)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A slot migration is not making progress (slots remaining: {{ $value }})"
          description: >-
            The cluster keeps serving data, but resharding cannot finish. Run `keyway-cli ops` to see whether the
            migration is paused or blocked, then resume or cancel it.

      - alert: KeywayBackupTooOld
        expr: min by (job) (keyway_meta_backup_age_seconds) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last backup was taken {{ $value | humanizeDuration }} ago"
          description: >-
            A restore would lose every write since then. Check the job that runs `keyway-cli backup`, and its disk.

      - alert: KeywayBackupLogBehind
        expr: min by (job) (keyway_meta_backup_log_age_seconds) > 40
        labels: {severity: warning}
        annotations:
          summary: "The backup log has had no restore point for {{ $value | humanizeDuration }}"
          description: >-
            The writes since then cannot be restored. `keyway-cli status` shows the cause.

      - alert: KeywayBackupLogNotUploaded
        expr: >-
          min by (job) (keyway_meta_backup_log_upload_age_seconds) > 40
          and min by (job) (keyway_meta_backup_log_upload_age_seconds - keyway_meta_backup_log_age_seconds) > 25
        labels: {severity: warning}
        annotations:
          summary: "The upload of the backup log is {{ $value | humanizeDuration }} behind"
          description: >-
            If this site is lost, so are the writes since then. Check the output of `keyway-cli backup follow`.

      - alert: KeywayBackupLogGap
        expr: min by (job) (keyway_meta_backup_log_gap_age_seconds) < 3600
        labels: {severity: warning}
        annotations:
          summary: "The backup log had a gap {{ $value | humanizeDuration }} ago"
          description: >-
            The times just before that cannot be restored. The output of `keyway-cli backup follow` has the cause.
