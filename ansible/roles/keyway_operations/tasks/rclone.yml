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
