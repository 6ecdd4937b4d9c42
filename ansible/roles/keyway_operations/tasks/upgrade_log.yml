# No package owns this service, so an upgrade of keyway-cli leaves the old follower running.
- name: Restart the backup log if keyway-cli has changed # noqa: command-instead-of-module
  ansible.builtin.shell: |
    set -e
    pid=$(systemctl show --value --property MainPID keyway-backup-log.service)
    [ "$pid" != 0 ] && [ ! "/proc/$pid/exe" -ef "$(command -v keyway-cli)" ] || exit 0
    systemctl restart keyway-backup-log.service
    echo restarted
  register: keyway_operations_log_upgrade
  changed_when: keyway_operations_log_upgrade.stdout == 'restarted'
