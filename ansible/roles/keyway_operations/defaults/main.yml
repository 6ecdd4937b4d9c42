# Configures keyway-cli on every host, schedules backups, and installs Prometheus on keyway_prometheus_host.

# When to back up, as a systemd calendar event. "" disables it, which is the default for an attached cluster.
keyway_backup_schedule: "{{ '03:00' if groups.get('keyway_shards') else '' }}"
# The host that takes and stores the backups. It needs room for two more than it keeps.
keyway_backup_host: "{{ groups['keyway_meta'][0] }}"
keyway_backup_dir: /var/backups/keyway
keyway_backup_keep: 7

# Keep a log for point-in-time recovery on that host too. It is off by default for an attached cluster.
keyway_backup_log: "{{ groups.get('keyway_shards', []) | length > 0 }}"
keyway_backup_log_dir: /var/backups/keyway-log
keyway_backup_log_keep: 7d

# rclone destination for a copy of each backup and of the log, such as s3:bucket/keyway, and the text of the rclone.conf that defines it.
keyway_backup_remote: ""
keyway_backup_rclone_config: ""

# Prometheus has no password, so by default it accepts only local connections.
keyway_prometheus_listen: 127.0.0.1:9090
# The Alertmanagers that deliver the alerts, as HOST:PORT.
keyway_prometheus_alertmanagers: []
