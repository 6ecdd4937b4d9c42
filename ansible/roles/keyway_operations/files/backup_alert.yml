# Written by Ansible, role keyway_operations. The packaged rule needs a first backup, because backups are optional.
groups:
  - name: keyway-scheduled-backups
    rules:
      - alert: KeywayBackupTooOld
        expr: absent(keyway_meta_backup_age_seconds)
        for: 26h
        labels: { severity: warning }
        annotations:
          summary: No scheduled backup has succeeded in 26 hours
          description: There may be no backup to restore. Run `journalctl -u keyway-backup` on the backup host.
