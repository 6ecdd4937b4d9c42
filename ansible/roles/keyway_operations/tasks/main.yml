- name: Check the settings for backups and Prometheus
  ansible.builtin.assert:
    that:
      - keyway_backup_host in groups['keyway_meta'] + groups['keyway_proxies'] + groups.get('keyway_shards', [])
      - keyway_backup_keep | int >= 1
      - keyway_backup_dir is abs
      - keyway_backup_log_dir is abs
      - keyway_backup_log_keep is match('([0-9]+[smhd])+$')
      - keyway_prometheus_host in groups['keyway_meta'] + groups['keyway_proxies'] + ['']
    fail_msg: >-
      Set 'keyway_backup_host' to a host of the cluster, 'keyway_backup_keep' to at least 1, 'keyway_backup_log_keep' to a
      duration such as 7d, and 'keyway_backup_dir' and 'keyway_backup_log_dir' to absolute paths.
      If 'keyway_prometheus_host' is set, that host must run a proxy or a metadata node.
    quiet: true

- name: Configure keyway-cli
  ansible.builtin.import_tasks: cli.yml

- name: Set up rclone
  ansible.builtin.include_tasks: rclone.yml
  when: inventory_hostname == keyway_backup_host and (keyway_backup_schedule | length > 0 or keyway_backup_log | bool)

- name: Start or stop the backup log
  ansible.builtin.include_tasks:
    file: "{{ 'log' if keyway_backup_log | bool and inventory_hostname == keyway_backup_host else 'stop_log' }}.yml"

- name: Schedule or stop the backups
  ansible.builtin.include_tasks:
    file: "{{ 'backups' if keyway_backup_schedule and inventory_hostname == keyway_backup_host else 'stop_backups' }}.yml"

- name: Set up Prometheus
  ansible.builtin.include_tasks: prometheus.yml
  when: inventory_hostname == keyway_prometheus_host
