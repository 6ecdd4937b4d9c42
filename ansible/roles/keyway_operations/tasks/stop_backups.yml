# Stops the timer and any backup in progress, if this host has them. The existing backups stay.
- name: Stop the scheduled backups
  ansible.builtin.shell: # noqa: command-instead-of-module
    cmd: systemctl stop keyway-backup.timer keyway-backup.service && systemctl disable keyway-backup.timer
    removes: /etc/systemd/system/timers.target.wants/keyway-backup.timer
