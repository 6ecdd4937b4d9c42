- name: Check that 'keyway_backup_schedule' is a calendar event
  ansible.builtin.command: systemd-analyze calendar {{ keyway_backup_schedule | quote }}
  changed_when: false
  check_mode: false

- name: Install the backup script
  ansible.builtin.copy:
    src: scheduled_backup.py
    dest: /usr/local/sbin/keyway-scheduled-backup
    mode: "0755"

- name: Install the backup service and its timer
  ansible.builtin.template:
    src: "{{ item }}.j2"
    dest: /etc/systemd/system/{{ item }}
    mode: "0644"
  loop: [keyway-backup.service, keyway-backup.timer]

- name: Start the backup timer
  ansible.builtin.systemd:
    name: keyway-backup.timer
    daemon_reload: true
    enabled: true
    state: started
  ignore_errors: "{{ ansible_check_mode }}"
