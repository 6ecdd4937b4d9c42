# Installs the Debian packages in keyway_common_install, from the control node or from apt.
- name: Check that the host can use the packages
  ansible.builtin.assert:
    that: keyway_common_has_apt | bool and not keyway_common_has_archive | bool
    fail_msg: >-
      Cannot install the Debian packages, because this host {{ 'was set up from the archive' if keyway_common_has_archive | bool else 'has no apt' }}.
      Set 'keyway_archive' to the portable archive.
    quiet: true

- name: Install the packages from an apt repository
  ansible.builtin.apt:
    name: "{{ keyway_common_install }}"
    state: "{{ 'latest' if keyway_upgrades | default(false) else 'present' }}"
    update_cache: true
    cache_valid_time: "{{ 0 if keyway_upgrades | default(false) else 3600 }}"
    policy_rc_d: "{{ 101 if keyway_upgrades | default(false) else omit }}"
  when: keyway_packages | length == 0

- name: Install the packages from local files
  when: keyway_packages | length > 0
  vars:
    keyway_files: >-
      {{ query('ansible.builtin.fileglob', keyway_packages ~ '/*_' ~ keyway_common_apt_architecture ~ '.deb') | map('basename')
         | select('match', '(' ~ keyway_common_install | join('|') ~ ')_') | list }}
    keyway_there: "{{ keyway_common_versions.stdout_lines | map('split') | selectattr(0, 'eq', 'installed') | map('last') | list }}"
    keyway_missing: "{{ keyway_files | difference(keyway_there) }}"
  block:
    - name: Read the installed package versions
      ansible.builtin.command:
        argv: "{{ ['dpkg-query', '-W', '-f', keyway_format] + keyway_common_install }}"
      vars:
        keyway_format: "${db:Status-Status} ${Package}_${Version}_${Architecture}.deb\n"
      register: keyway_common_versions
      changed_when: false
      failed_when: false
      check_mode: false

    - name: Check the package versions
      ansible.builtin.assert:
        that:
          - keyway_files | length == keyway_common_install | length
          - keyway_upgrades | default(false) or keyway_there | difference(keyway_files) | length == 0
        fail_msg: >-
          The package files are missing or differ from the installed version. Found in {{ keyway_packages }}:
          {{ keyway_files }}. Installed: {{ keyway_there }}. Run `./dev package` to build exactly one file per package,
          and set 'keyway_packages' to their directory. To change the installed version, run rolling_upgrade.yml.
        quiet: true

    - name: Upload the packages
      ansible.builtin.copy:
        src: "{{ keyway_packages }}/{{ item }}"
        dest: /var/cache/keyway/
        mode: "0644"
      loop: "{{ keyway_missing }}"

    - name: Install the packages
      ansible.builtin.apt:
        deb: /var/cache/keyway/{{ item }}
        policy_rc_d: "{{ 101 if keyway_upgrades | default(false) else omit }}"
      loop: "{{ keyway_missing }}"
      when: not ansible_check_mode
