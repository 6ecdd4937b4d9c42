# Input for `promtool test rules`. No alert may fire during the first, healthy hour. Every alert must fire afterward.
rule_files: [../../../deploy/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up', values: 1x60 0x90}
      - {series: 'keyway_build_info', values: 1x60}
      - {series: 'keyway_slots_served', values: 16384x60 8192x90}
      - {series: 'keyway_requests_total', values: 0+1000x150}
      - {series: 'keyway_errors_total{code="WRONGTYPE"}', values: 0+500x150}
      - {series: 'keyway_errors_total{code="TIMEOUT"}', values: 0x60 0+50x90}
      - {series: 'keyway_cross_slot_token_held_seconds', values: 30x60 60+60x90}
      - {series: 'keyway_node_up', values: 1x60 0x90}
      - {series: 'keyway_node_replication_up', values: 1x60 0x90}
      - {series: 'keyway_node_replication_lag_bytes', values: 500x60 50000000x90}
      - {series: 'keyway_node_memory_bytes', values: 95x150}
      - {series: 'keyway_node_max_memory_bytes', values: 0x60 100x90}
      - {series: 'keyway_node_primary', values: 1x150}
      - {series: 'keyway_node_is_cache', values: 0x150}
      - {series: 'keyway_node_cpu_seconds_total', values: 0+36x60 2202+42x90}
      - {series: 'keyway_node_disk_size_bytes', values: 1000x150}
      - {series: 'keyway_node_disk_free_bytes', values: 200x60 190x90}
      - {series: 'keyway_node_request_duration_seconds_bucket{le="0.001"}', values: 0+10x60 600x90}
      - {series: 'keyway_node_request_duration_seconds_bucket{le="1"}', values: 0+10x150}
      - {series: 'keyway_node_request_duration_seconds_bucket{le="+Inf"}', values: 0+10x150}
      - {series: 'keyway_meta_commit_duration_seconds_bucket{le="0.001"}', values: 0+10x60 600x90}
      - {series: 'keyway_meta_commit_duration_seconds_bucket{le="1"}', values: 0+10x150}
      - {series: 'keyway_meta_commit_duration_seconds_bucket{le="+Inf"}', values: 0+10x150}
      - {series: 'keyway_worker_cpu_seconds_total', values: 0x60 0+59x90}
      - {series: 'keyway_connected_clients', values: 10x60 99x90}
      - {series: 'keyway_max_clients', values: 100x150}
      - {series: 'keyway_auth_failures_total', values: 0x60 0+100x90}
      - {series: 'keyway_metadata_up', values: 1x60 0x90}
      - {series: 'keyway_meta_has_leader', values: 1x60 0x90}
      - {series: 'keyway_meta_is_leader', values: 1x150}
      - {series: 'keyway_meta_failover_paused', values: 0x60 1x90}
      - {series: 'keyway_meta_backup_age_seconds', values: 90000+60x150}
      - {series: 'keyway_meta_backup_log_age_seconds', values: 5x60 60x90}
      - {series: 'keyway_meta_backup_log_upload_age_seconds', values: 20x60 120x90}
      - {series: 'keyway_meta_backup_log_gap_age_seconds', values: 9000x100 60+60x50}
      - {series: 'keyway_meta_unavailable_slots', values: 0x60 8192x90}
      - {series: 'keyway_meta_failover_problems', values: 0x60 1x90}
      - {series: 'keyway_meta_members', values: 3x150}
      - {series: 'keyway_meta_members_connected', values: 3x60 2x90}
      - {series: 'keyway_meta_term', values: 0x60 0+1x90}
      - {series: 'keyway_meta_disk_free_bytes', values: 9000000000x60 1000x90}
      - {series: 'keyway_meta_warnings', values: 0x60 1x90}
      - {series: 'keyway_meta_outgrown_shards', values: 0x60 1x90}
      - {series: 'keyway_meta_primaries_rejecting_scripts', values: 0x60 1x90}
      - {series: 'keyway_meta_primaries_rejecting_writes', values: 0x60 1x90}
      - {series: 'keyway_meta_redis_nodes_with_disk_failure', values: 0x60 1x90}
      - {series: 'keyway_meta_failed_safety_steps', values: 0x60 1x90}
      - {series: 'keyway_meta_shard_replicas{shard="1"}', values: 1x150}
      - {series: 'keyway_meta_shard_in_sync_replicas{shard="1"}', values: 1x60 0x90}
      - {series: 'keyway_meta_shard_replica_age_seconds{shard="1"}', values: _x60 90x90}
      - {series: 'keyway_meta_shard_replicas{shard="2"}', values: 0x150}
      - {series: 'keyway_meta_shard_in_sync_replicas{shard="2"}', values: 0x150}
      - {series: 'keyway_meta_shard_failover_loss_bytes{shard="3"}', values: 500x60 50000000x90}
      - {series: 'keyway_meta_redis_nodes_without_module', values: 0x60 1x90}
      - {series: 'keyway_meta_slots_to_move', values: 100-1x60 40x90}
      - {series: 'keyway_tls_certificate_expiry_timestamp_seconds', values: 1214000x150}
    promql_expr_test:
      - {eval_time: 1h, expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', exp_samples: []}
      - {eval_time: 140m, expr: 'count(ALERTS{alertstate="firing"})', exp_samples: [{labels: '{}', value: 39}]}
    alert_rule_test:
      - eval_time: 140m
        alertname: KeywayNoInSyncReplica
        exp_alerts:
          - exp_labels: {severity: critical, shard: "1"}
            exp_annotations:
              summary: "Shard 1 has no in-sync replica"
              description: >-
                New writes have only one copy, and a failover would lose data. The age of the best replica's data is 1m 30s.
                Run `keyway-cli status` for the cause.
      - eval_time: 140m
        alertname: KeywaySlotMoveStalled
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "A slot migration is not making progress (slots remaining: 40)"
              description: >-
                The cluster keeps serving data, but resharding cannot finish. Run `keyway-cli ops` to see whether the
                migration is paused or blocked, then resume or cancel it.

  # A primary at 70% calls for another shard. A full cache and a busy replica do not.
  - interval: 1m
    input_series:
      - {series: 'keyway_node_primary{node="cache", shard="1"}', values: 1x40}
      - {series: 'keyway_node_is_cache{node="cache", shard="1"}', values: 1x40}
      - {series: 'keyway_node_memory_bytes{node="cache", shard="1"}', values: 100x40}
      - {series: 'keyway_node_max_memory_bytes{node="cache", shard="1"}', values: 100x40}
      - {series: 'keyway_node_primary{node="filling", shard="2"}', values: 1x40}
      - {series: 'keyway_node_is_cache{node="filling", shard="2"}', values: 0x40}
      - {series: 'keyway_node_memory_bytes{node="filling", shard="2"}', values: 70x40}
      - {series: 'keyway_node_max_memory_bytes{node="filling", shard="2"}', values: 100x40}
      - {series: 'keyway_node_primary{node="replica", shard="3"}', values: 0x40}
      - {series: 'keyway_node_is_cache{node="replica", shard="3"}', values: 0x40}
      - {series: 'keyway_node_memory_bytes{node="replica", shard="3"}', values: 70x40}
      - {series: 'keyway_node_max_memory_bytes{node="replica", shard="3"}', values: 100x40}
      - {series: 'keyway_node_cpu_seconds_total{node="replica", shard="3"}', values: 0+59x40}
      - {series: 'keyway_node_primary{node="roomy", shard="3"}', values: 1x40}
      - {series: 'keyway_node_is_cache{node="roomy", shard="3"}', values: 0x40}
      - {series: 'keyway_node_memory_bytes{node="roomy", shard="3"}', values: 60x40}
      - {series: 'keyway_node_max_memory_bytes{node="roomy", shard="3"}', values: 100x40}
    promql_expr_test:
      - eval_time: 39m
        expr: 'count by (alertname, shard) (ALERTS{alertstate="firing"})'
        exp_samples: [{labels: '{alertname="KeywayShardMemoryHigh", shard="2"}', value: 1}]

  # A dead host gives one alert. It does not hide the failures on another host that follow after 20 minutes.
  - interval: 1m
    input_series:
      - {series: 'keyway_meta_is_leader{job="meta", instance="10.0.0.1:9380"}', values: 1x40}
      - {series: 'keyway_meta_host_down{job="meta", instance="10.0.0.1:9380", host_address="10.0.0.3"}', values: 1x40}
      - {series: 'keyway_meta_host_processes{job="meta", instance="10.0.0.1:9380", kind="redis", host_address="10.0.0.3"}', values: 2x40}
      - {series: 'keyway_meta_host_processes{job="meta", instance="10.0.0.1:9380", kind="metadata", host_address="10.0.0.3"}', values: 1x40}
      - {series: 'keyway_meta_members{job="meta", instance="10.0.0.1:9380"}', values: 5x40}
      - {series: 'keyway_meta_members_connected{job="meta", instance="10.0.0.1:9380"}', values: 4x20 3x20}
      - {series: 'keyway_meta_unavailable_slots{job="meta", instance="10.0.0.1:9380"}', values: 0x20 100x20}
      - {series: 'keyway_meta_shard_replicas{job="meta", instance="10.0.0.1:9380", shard="1"}', values: 1x40}
      - {series: 'keyway_meta_shard_in_sync_replicas{job="meta", instance="10.0.0.1:9380", shard="1"}', values: 0x40}
      - {series: 'keyway_meta_shard_replica_hosts_down{job="meta", instance="10.0.0.1:9380", shard="1"}', values: 1x20 0x20}
      - {series: 'up{job="proxy", instance="10.0.0.3:9379"}', values: 0x40}
      - {series: 'keyway_build_info{job="proxy", instance="10.0.0.3:9379"}', values: 1x1}
      - {series: 'keyway_node_up{job="proxy", instance="10.0.0.1:9379", node="10.0.0.3:6379"}', values: 0x40}
      - {series: 'up{job="proxy", instance="10.0.0.30:9379"}', values: 1x20 0x20}
      - {series: 'keyway_build_info{job="proxy", instance="10.0.0.30:9379"}', values: 1x1}
      - {series: 'keyway_node_up{job="proxy", instance="10.0.0.1:9379", node="10.0.0.30:6379"}', values: 1x20 0x20}
    promql_expr_test:
      - eval_time: 19m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="KeywayHostDown"}', value: 1}
      - eval_time: 39m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="KeywayHostDown"}', value: 1}
          - {labels: '{alertname="KeywayClusterDown"}', value: 1}
          - {labels: '{alertname="KeywayProcessDown"}', value: 1}
          - {labels: '{alertname="KeywayNodeDown"}', value: 1}
          - {labels: '{alertname="KeywayNoInSyncReplica"}', value: 1}
          - {labels: '{alertname="KeywayMetaMemberDown"}', value: 1}
    alert_rule_test:
      - eval_time: 19m
        alertname: KeywayHostDown
        exp_alerts:
          - exp_labels: {severity: critical, job: meta, host_address: 10.0.0.3}
            exp_annotations:
              summary: "Host 10.0.0.3 is down"
              description: >-
                None of its processes responds (metadata: 1, redis: 2). Another failure may cause an outage. Start the
                host and its services, or check its network. Run `keyway-cli status` to see the affected shards.

  # A drained host alerts only if it does not return.
  - interval: 1m
    input_series:
      - {series: 'keyway_meta_is_leader{job="meta", instance="10.0.0.1:9380"}', values: 1x40}
      - {series: 'keyway_meta_host_down{job="meta", instance="10.0.0.1:9380", host_address="10.0.0.3"}', values: 1x40}
      - {series: 'keyway_meta_host_drained{job="meta", instance="10.0.0.1:9380", host_address="10.0.0.3"}', values: 1x40}
    promql_expr_test:
      - eval_time: 14m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="KeywayHostDown"}', value: 1}
      - eval_time: 39m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="KeywayHostDown"}', value: 1}
          - {labels: '{alertname="KeywayHostDrained"}', value: 1}
