# Installs the certificates for the service that runs as keyway_common_tls_user.
- name: Create the group that can read the private key
  ansible.builtin.group:
    name: keyway-tls
    system: true

- name: Add the service user to that group
  ansible.builtin.user:
    name: "{{ keyway_common_tls_user }}"
    groups: keyway-tls
    append: true
  ignore_errors: "{{ ansible_check_mode }}"

- name: Create the certificate directory
  ansible.builtin.file:
    path: "{{ keyway_tls_folder }}"
    state: directory
    group: keyway-tls
    mode: "0750"

- name: Upload the certificates and the private key
  ansible.builtin.copy:
    src: "{{ keyway_tls }}/{{ item | replace('host', inventory_hostname) }}"
    dest: "{{ keyway_tls_folder }}/{{ item }}"
    group: keyway-tls
    mode: "0640"
  loop: [ca.crt, host.crt, host.key]
  diff: false
