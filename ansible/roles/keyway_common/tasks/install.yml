# Installs the packages keyway_install, from a folder of this machine or by apt. Another version than the one that is there comes
# only with keyway_upgrades: its service restarts, and so it has to be one machine after the other.
- name: Install from a repository
  ansible.builtin.apt:
    name: "{{ keyway_install }}"
    state: "{{ 'latest' if keyway_upgrades | default(false) else 'present' }}"
    update_cache: true
    cache_valid_time: "{{ 0 if keyway_upgrades | default(false) else 3600 }}"
  when: keyway_packages | length == 0

- name: Install from files
  when: keyway_packages | length > 0
  vars:
    keyway_files: >-
      {{ query('ansible.builtin.fileglob', keyway_packages ~ '/*.deb') | map('basename')
         | select('match', '(' ~ keyway_install | join('|') ~ ')_') | list }}
    keyway_there: "{{ keyway_versions.stdout_lines | map('split') | selectattr(0, 'eq', 'installed') | map('last') | list }}"
    keyway_missing: "{{ keyway_files | difference(keyway_there) }}"
  block:
    - name: See what is installed
      ansible.builtin.command:
        argv: "{{ ['dpkg-query', '-W', '-f', keyway_format] + keyway_install }}"
      vars:
        keyway_format: "${db:Status-Status} ${Package}_${Version}_${Architecture}.deb\n"
      register: keyway_versions
      changed_when: false
      failed_when: false
      check_mode: false

    - name: Check the versions
      ansible.builtin.assert:
        that:
          - keyway_files | length == keyway_install | length
          - keyway_upgrades | default(false) or keyway_there | difference(keyway_files) | length == 0
        fail_msg: >-
          {{ keyway_packages }} must have one file of each package (./dev package), and has {{ keyway_files }}.
          Installed is {{ keyway_there }}; another version is brought in by rolling_upgrade.yml
        quiet: true

    - name: Copy the packages
      ansible.builtin.copy:
        src: "{{ keyway_packages }}/{{ item }}"
        dest: /var/cache/keyway/
        mode: "0644"
      loop: "{{ keyway_missing }}"

    - name: Install the packages
      ansible.builtin.apt:
        deb: /var/cache/keyway/{{ item }}
      loop: "{{ keyway_missing }}"
      when: not ansible_check_mode
