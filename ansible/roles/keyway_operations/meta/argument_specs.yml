argument_specs:
  main:
    short_description: Configure keyway-cli, scheduled backups and Prometheus
    options:
      keyway_backup_schedule:
        type: str
        description: When to back up, as a systemd calendar event. If empty, no backups are scheduled.
      keyway_backup_host:
        type: str
        description: Host that takes and stores the backups.
      keyway_backup_dir:
        type: str
        description: Directory for the backups. It needs room for two more than are kept.
      keyway_backup_keep:
        type: int
        description: Number of backups to keep. At least 1.
      keyway_backup_log:
        type: bool
        description: Keep a log for point-in-time recovery on the host that takes the backups.
      keyway_backup_log_dir:
        type: str
        description: Directory for that log.
      keyway_backup_log_keep:
        type: str
        description: How long to keep its restore points.
      keyway_backup_remote:
        type: str
        description: Destination to which rclone uploads each backup, such as s3:bucket/keyway.
      keyway_backup_rclone_config:
        type: str
        no_log: true
        description: Text of the rclone.conf that defines the destination.
      keyway_prometheus_listen:
        type: str
        description: Address of Prometheus, which requires no password.
      keyway_prometheus_alertmanagers:
        type: list
        description: Alertmanagers that deliver the alerts, as HOST:PORT.
