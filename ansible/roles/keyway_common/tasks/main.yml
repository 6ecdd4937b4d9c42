- name: Check that the required credentials are set
  ansible.builtin.assert:
    that:
      - keyway_meta_secret | length >= 8
      - keyway_cluster_password | length > 0
    fail_msg: Credentials are missing or too short. Set 'keyway_meta_secret' (at least 8 characters) and 'keyway_cluster_password'.
    quiet: true
  tags: [always]

# A shell check avoids gathering facts, which takes several seconds per host.
- name: Check the operating system and the TLS mode
  ansible.builtin.shell: |
    die() { echo "$*" >&2; exit 1; }
    grep -qx -e VERSION_CODENAME=bookworm -e VERSION_CODENAME=trixie /etc/os-release || die "Unsupported operating system. Use Debian 12 or 13."
    {% if not keyway_replaces_all | default(false) %}
    for file in $(grep -ls '^# Written by Ansible' /etc/redis/keyway*.conf /etc/valkey/keyway*.conf /etc/keyway/meta.conf /etc/keyway/proxy.conf); do
      {{ '' if keyway_tls else '!' }} grep -qx 'tls-cert-file {{ keyway_tls_folder }}/host.crt' "$file" ||
        die "Cannot turn TLS on or off in a running cluster. Run backup.yml with the previous 'keyway_tls', then restore.yml with the new one."
    done
    {% endif %}
  register: keyway_common_system
  changed_when: false
  check_mode: false
  when: keyway_common_system is not defined
  tags: [always]

- name: Write the credentials once per run
  ansible.builtin.include_tasks:
    file: credentials.yml
    apply: { tags: [always] }
  when: keyway_common_credentials_written is not defined
  tags: [always]
