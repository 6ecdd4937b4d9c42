# Stops the follower, if this host has one. Its log stays.
- name: Stop the backup log
  ansible.builtin.command: # noqa: command-instead-of-module
    cmd: systemctl disable --now keyway-backup-log.service
    removes: /etc/systemd/system/multi-user.target.wants/keyway-backup-log.service
  register: keyway_operations_log_stopped

- name: Stop monitoring the backup log # noqa: no-handler
  ansible.builtin.command: keyway-cli backup unfollow --credentials /etc/keyway/cli.conf
  changed_when: true
  when: keyway_operations_log_stopped is changed and not keyway_backup_log | bool
