# The packages of the proxy and the metadata node create this directory, but a host may run only Redis.
- name: Create the configuration directory
  ansible.builtin.file:
    path: /etc/keyway
    state: directory
    mode: "0750"

- name: Give root the addresses and credentials of the cluster
  block:
    - name: Write cli.conf
      ansible.builtin.template:
        src: cli.conf.j2
        dest: /etc/keyway/cli.conf
        owner: root
        mode: "0600"
      diff: false
      no_log: true
      register: keyway_operations_cli_conf
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot write /etc/keyway/cli.conf: {{ keyway_hidden_error }}"

# The follower reads its login only when it starts.
- name: Restart the backup log, if it runs on this host # noqa: no-handler
  ansible.builtin.command: # noqa: command-instead-of-module
    cmd: systemctl try-restart keyway-backup-log.service
    removes: /etc/systemd/system/keyway-backup-log.service
  when: keyway_operations_cli_conf is changed
