# Installs the server. An installed server changes only with keyway_upgrades, and only to match keyway_redis_version.
# YAML reads an unquoted 8.10 as the number 8.1.
- name: Check the server version
  ansible.builtin.assert:
    that: keyway_redis_version is not float and keyway_redis_version | string is match('([0-9][0-9A-Za-z.:+~-]*)?$')
    fail_msg: The value of 'keyway_redis_version' is invalid. Set it to the start of a package version, in quotes, such as "8.1".
    quiet: true

- name: Read the installed server version
  ansible.builtin.command:
    argv: [dpkg-query, -W, -f, "${db:Status-Status} ${Version}", "{{ keyway_redis_server }}-server"]
  register: keyway_redis_package
  changed_when: false
  failed_when: false
  check_mode: false

- name: Install the pinned version
  vars:
    keyway_redis_installed: "{{ keyway_redis_package.stdout.split()[-1] if keyway_redis_package.stdout is match('installed ') else '' }}"
    keyway_redis_differs: "{{ keyway_redis_version | string | length > 0 and keyway_redis_installed is not match(keyway_redis_version_pattern) }}"
  block:
    - name: Check that the version stays the same
      ansible.builtin.assert:
        that: not keyway_redis_installed or not keyway_redis_differs | bool or keyway_upgrades | default(false)
        fail_msg: >-
          The installed version of {{ keyway_redis_server }}-server is {{ keyway_redis_installed }}, but 'keyway_redis_version'
          is {{ keyway_redis_version }}. To change the installed version, run rolling_upgrade.yml.
        quiet: true

    # Below priority 1000, apt never downgrades. An older server could not read the data files.
    - name: Pin the version in apt
      ansible.builtin.copy:
        content: |
          # Written by Ansible, role keyway_redis.
          Package: {{ keyway_redis_server }}-server {{ keyway_redis_server }}-tools
          Pin: version /{{ keyway_redis_version_pattern }}/
          Pin-Priority: 995

          Package: {{ keyway_redis_server }}-server {{ keyway_redis_server }}-tools
          Pin: version *
          Pin-Priority: -1
        dest: /etc/apt/preferences.d/keyway-redis
        mode: "0644"
      when: keyway_redis_version | string | length > 0

    - name: Remove the pin from apt
      ansible.builtin.file:
        path: /etc/apt/preferences.d/keyway-redis
        state: absent
      when: keyway_redis_version | string | length == 0

    - name: Install or upgrade the server
      when: not keyway_redis_installed or keyway_redis_differs | bool
      block:
        - name: Add the source of the server's packages
          ansible.builtin.include_tasks:
            file: source.yml
            apply: { tags: [always] }
          when: (keyway_redis_repository ~ keyway_redis_packages) | length > 0

        - name: Update the package lists
          ansible.builtin.apt:
            update_cache: true

        - name: Check that apt offers the server # noqa: risky-shell-pipe
          ansible.builtin.shell: |
            case $(LC_ALL=C apt-cache policy {{ keyway_redis_server }}-server | awk '$1 == "Candidate:" { print $2 }') in
            '' | '(none)' | '{{ keyway_redis_installed }}')
              echo "apt offers no {{ keyway_redis_server }}-server that matches 'keyway_redis_version' without a downgrade." \
                "Set 'keyway_redis_repository' or 'keyway_redis_packages' to a source that has it." >&2
              exit 1
            esac
          changed_when: false

        # A proxy reads the server's command definitions when it starts. Unlike a variable, a file survives an interrupted run.
        - name: Mark the proxies for a restart
          ansible.builtin.copy:
            content: ""
            dest: "{{ keyway_common_restart_marker }}"
            mode: "0644"
          delegate_to: "{{ item }}"
          loop: "{{ groups.get('keyway_proxies', []) }}"
          when: keyway_redis_installed | length > 0

        # The package must not restart a primary before it has failed over.
        - name: Install the server's packages
          ansible.builtin.apt:
            name: ["{{ keyway_redis_server }}-server", "{{ keyway_redis_server }}-tools"]
            state: latest # noqa: package-latest
            policy_rc_d: 101
          ignore_errors: "{{ ansible_check_mode }}" # The package lists may be missing.

        - name: Disable the package's default service
          ansible.builtin.systemd:
            name: "{{ keyway_redis_server }}-server"
            enabled: false
          when: not keyway_redis_installed and keyway_shard | string | length == 0 and not ansible_check_mode
