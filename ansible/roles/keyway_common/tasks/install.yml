# Installs keyway_package, from a folder of this machine or by apt.
- name: Make a folder for packages
  ansible.builtin.file:
    path: /var/cache/keyway
    state: directory
    mode: "0755"
  when: keyway_packages | length > 0

- name: Copy {{ keyway_package }}
  ansible.builtin.copy:
    src: "{{ lookup('ansible.builtin.fileglob', keyway_packages ~ '/' ~ keyway_package ~ '_*.deb') }}"
    dest: /var/cache/keyway/{{ keyway_package }}.deb
    mode: "0644"
  when: keyway_packages | length > 0

- name: Install {{ keyway_package }}
  ansible.builtin.apt:
    deb: /var/cache/keyway/{{ keyway_package }}.deb
  when: keyway_packages | length > 0
  # Before the first run there is no file there.
  ignore_errors: "{{ ansible_check_mode }}"

- name: Install from a repository {{ keyway_package }}
  ansible.builtin.apt:
    name: "{{ keyway_package }}"
    update_cache: true
    cache_valid_time: 3600
  when: keyway_packages | length == 0
