# Gives the certificates to the service that runs as keyway_tls_user.
- name: Make the group that may read the key
  ansible.builtin.group:
    name: keyway-tls
    system: true

- name: Put the service's user into it
  ansible.builtin.user:
    name: "{{ keyway_tls_user }}"
    groups: keyway-tls
    append: true
  ignore_errors: "{{ ansible_check_mode }}"

- name: Make a folder for the certificates
  ansible.builtin.file:
    path: "{{ keyway_tls_folder }}"
    state: directory
    group: keyway-tls
    mode: "0750"

- name: Copy them
  ansible.builtin.copy:
    src: "{{ keyway_tls }}/{{ item | replace('host', inventory_hostname) }}"
    dest: "{{ keyway_tls_folder }}/{{ item }}"
    group: keyway-tls
    mode: "0640"
  loop: [ca.crt, host.crt, host.key]
  diff: false
