# A new cluster cannot continue the old one's log.
- name: Stop the backup log, and move it aside
  ansible.builtin.shell: # noqa: command-instead-of-module
    cmd: |
      set -e
      log={{ keyway_backup_log_dir | quote }}
      [ ! -e /etc/systemd/system/keyway-backup-log.service ] || systemctl stop keyway-backup-log.service
      aside="${log%/}.before-$(date -u +%Y-%m-%dT%H%M%SZ)"
      mkdir -m 700 "$aside"
      find "$log/" -mindepth 1 -maxdepth 1 ! -name lost+found -exec mv -t "$aside" {} +
    removes: "{{ keyway_backup_log_dir }}"
