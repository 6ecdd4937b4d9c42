- name: Check that Prometheus can be installed
  ansible.builtin.assert:
    that: keyway_common_has_apt | bool
    fail_msg: Cannot install Prometheus, because this host has no apt. Unset 'keyway_prometheus_host', and follow docs/operate/monitoring.md.
    quiet: true

- name: Check that Prometheus has no other configuration
  ansible.builtin.shell: |
    file=/etc/prometheus/prometheus.yml
    [ -e $file ] && ! grep -q '^# Written by Ansible, role keyway_operations' $file || exit 0
    case $(dpkg-query -W -f '${Conffiles}' prometheus) in *"$file $(head -c 32 <(md5sum $file))"*) exit 0 ;; esac
    echo "$file has your own configuration, so it was not replaced. Choose another 'keyway_prometheus_host'," \
      "or unset it and follow docs/operate/monitoring.md." >&2
    exit 1
  args:
    executable: /bin/bash
  changed_when: false
  check_mode: false

- name: Install Prometheus
  ansible.builtin.apt:
    name: prometheus
    install_recommends: false
    update_cache: true
    cache_valid_time: 3600
    policy_rc_d: 101 # It would listen on every address.
  register: keyway_operations_package

- name: Configure and start Prometheus
  when: not (ansible_check_mode and keyway_operations_package is changed)
  block:
    - name: Let Prometheus read the TLS certificates
      ansible.builtin.user:
        name: prometheus
        groups: keyway-tls
        append: true
      register: keyway_operations_groups
      when: keyway_tls | length > 0

    - name: Create the proxy user for Prometheus
      ansible.builtin.command:
        argv: [python3, -c, "{{ lookup('ansible.builtin.file', 'create_user.py') }}"]
        stdin: >-
          {{ {'hosts': groups['keyway_proxies'] | map('extract', keyway_operations_ips) | list, 'port': keyway_proxy_port,
              'tls_dir': keyway_tls and keyway_tls_folder, 'login': keyway_operations_login, 'password': keyway_prometheus_password} | to_json }}
      register: keyway_operations_user
      changed_when: keyway_operations_user.stdout == 'changed'
      no_log: true

    - name: Write the alert for a backup that has never succeeded
      ansible.builtin.copy:
        src: backup_alert.yml
        dest: /etc/prometheus/keyway-backup-alert.yml
        mode: "0644"

    - name: Write prometheus.yml
      ansible.builtin.template:
        src: prometheus.yml.j2
        dest: /etc/prometheus/prometheus.yml
        group: prometheus
        mode: "0640"
        validate: promtool check config %s
      diff: false
      no_log: true

    - name: Set the address that Prometheus listens on
      ansible.builtin.replace:
        path: /etc/default/prometheus
        regexp: ^ARGS="(--web.listen-address=[^ "]* ?)?
        replace: 'ARGS="--web.listen-address={{ keyway_prometheus_listen }} '
      register: keyway_operations_arguments

    # Always reload, because the alert rules and the certificates change without this role.
    - name: Start or reload Prometheus
      ansible.builtin.systemd:
        name: prometheus
        enabled: true
        state: "{{ 'restarted' if keyway_operations_arguments is changed or keyway_operations_groups is changed else 'reloaded' }}"
      register: keyway_operations_service
      changed_when: keyway_operations_service.status.ActiveState | default('') != 'active'

    - name: Wait for Prometheus to be ready
      ansible.builtin.uri:
        url: http://{{ keyway_prometheus_listen | regex_replace('^:', '127.0.0.1:') }}/-/ready
        use_proxy: false
      register: keyway_operations_ready
      retries: 120
      delay: 1
      until: keyway_operations_ready.status == 200
      when: not ansible_check_mode
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot set up Prometheus: {{ keyway_hidden_error }}"
