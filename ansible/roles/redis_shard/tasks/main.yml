- name: Check memory and disk capacity
  ansible.builtin.import_tasks: check_capacity.yml

- name: Install keyway-cli
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: install
  vars:
    keyway_install: [keyway-cli]

- name: Install Redis
  ansible.builtin.apt:
    name: [redis-server, redis-tools]
    update_cache: true
    cache_valid_time: 3600

- name: Install the TLS certificates
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: tls
  vars:
    keyway_tls_user: redis
  when: keyway_tls | length > 0

# `validate` runs just before the file changes. Unlike a handler, the marker file that it creates survives an interrupted run.
- name: Configure Redis
  block:
    - name: Write keyway.conf
      ansible.builtin.template:
        src: keyway.conf.j2
        dest: /etc/redis/keyway.conf
        owner: redis
        group: redis
        mode: "0640"
        validate: touch {{ redis_restart_note }} %s
      diff: false
      no_log: true
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot write /etc/redis/keyway.conf: {{ keyway_hidden_error }}"

- name: Include the Keyway settings at the end of redis.conf
  ansible.builtin.lineinfile:
    path: /etc/redis/redis.conf
    line: include /etc/redis/keyway.conf
    regexp: ^include /etc/redis/keyway\.conf
    validate: touch {{ redis_restart_note }} %s
  diff: false # The file may contain passwords.
  ignore_errors: "{{ ansible_check_mode }}" # Redis is not installed before the first run.

- name: Set up the Keyway module
  ansible.builtin.import_tasks: module.yml

- name: Start Redis
  ansible.builtin.systemd:
    name: redis-server
    enabled: true
    state: started
  ignore_errors: "{{ ansible_check_mode }}"

- name: Apply the configuration
  ansible.builtin.import_tasks: restart.yml

# Always reload, in case an earlier run was interrupted before this task. A reload keeps connections open.
- name: Reload the TLS certificates # noqa: command-instead-of-shell
  ansible.builtin.shell: "{{ keyway_redis_cli }} CONFIG SET tls-cert-file {{ keyway_tls_folder }}/host.crt"
  changed_when: false
  when: keyway_tls | length > 0 and not ansible_check_mode
