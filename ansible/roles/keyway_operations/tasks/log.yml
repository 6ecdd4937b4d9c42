- name: Install the service of the backup log
  ansible.builtin.template:
    src: keyway-backup-log.service.j2
    dest: /etc/systemd/system/keyway-backup-log.service
    mode: "0644"
  register: keyway_operations_log_unit

- name: Start the backup log
  ansible.builtin.systemd:
    name: keyway-backup-log.service
    daemon_reload: true
    enabled: true
    state: "{{ 'restarted' if keyway_operations_log_unit is changed else 'started' }}"
  ignore_errors: "{{ ansible_check_mode }}"
