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

# Only install_tls.py installs these temporary files, so writing them is not a change, and check mode needs them too.
- name: Upload the certificates and the private key
  ansible.builtin.copy:
    src: "{{ keyway_tls }}/{{ item | replace('host', inventory_hostname) }}"
    dest: "{{ keyway_credentials_dir }}/{{ item }}"
    mode: "0640"
  loop: [ca.crt, host.crt, host.key]
  changed_when: false
  check_mode: false
  diff: false

- name: Validate and install the certificates
  ansible.builtin.script:
    cmd: >-
      install_tls.py {{ keyway_credentials_dir }} {{ keyway_tls_folder }}
      {{ '--check' if ansible_check_mode else '' }} {{ '--replace' if keyway_replaces_all | default(false) else '' }}
  register: keyway_common_certificates
  changed_when: keyway_common_certificates.stdout | default('') | trim | length > 0
  check_mode: false
  any_errors_fatal: true
