- name: Check that 'keyway_backup_schedule' is a calendar event
  ansible.builtin.command: systemd-analyze calendar {{ keyway_backup_schedule | quote }}
  changed_when: false
  check_mode: false

- name: Prepare the upload
  when: keyway_backup_remote | length > 0
  block:
    - name: Install rclone
      ansible.builtin.apt:
        name: [rclone, ca-certificates]
        install_recommends: false
        update_cache: true
        cache_valid_time: 3600
      when: keyway_common_has_apt | bool

    - name: Check that rclone is installed
      ansible.builtin.include_role:
        name: keyway_common
        tasks_from: require_programs
      vars:
        keyway_common_programs: [rclone]
      when: not keyway_common_has_apt | bool

    # Not in /etc/keyway, which the services can write: this file can make rclone run commands as root.
    - name: Write the configuration of rclone
      ansible.builtin.copy:
        content: "{{ keyway_backup_rclone_config }}"
        dest: /etc/keyway-rclone.conf
        mode: "0600"
      diff: false
      no_log: true
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot set up rclone: {{ keyway_hidden_error }}"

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
