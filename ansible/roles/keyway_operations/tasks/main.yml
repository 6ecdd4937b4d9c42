- name: Check the settings for backups and Prometheus
  ansible.builtin.assert:
    that:
      - keyway_backup_host in groups['keyway_meta'] + groups['keyway_proxies'] + groups.get('keyway_shards', [])
      - keyway_backup_keep | int >= 1
      - keyway_backup_dir is abs
      - keyway_prometheus_host in groups['keyway_meta'] + groups['keyway_proxies'] + ['']
    fail_msg: >-
      Set 'keyway_backup_host' to a host of the cluster, 'keyway_backup_keep' to at least 1, and 'keyway_backup_dir' to an
      absolute path. If 'keyway_prometheus_host' is set, that host must run a proxy or a metadata node.
    quiet: true

- name: Configure keyway-cli
  ansible.builtin.import_tasks: cli.yml

- name: Schedule or stop the backups
  ansible.builtin.include_tasks:
    file: "{{ 'backups' if keyway_backup_schedule and inventory_hostname == keyway_backup_host else 'stop_backups' }}.yml"

- name: Set up Prometheus
  ansible.builtin.include_tasks: prometheus.yml
  when: inventory_hostname == keyway_prometheus_host
