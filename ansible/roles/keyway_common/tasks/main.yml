- name: Check the secrets
  ansible.builtin.assert:
    that:
      - keyway_secret | length >= 8
      - keyway_redis_password | length > 0
    fail_msg: Set keyway_secret (8 characters or more) and keyway_redis_password in the inventory
    quiet: true

# Gathering facts takes seconds for each machine, and no other one is needed.
- name: Check the system
  ansible.builtin.shell: |
    refuse() { echo "$*" >&2; exit 1; }
    grep -qx -e VERSION_CODENAME=bookworm -e VERSION_CODENAME=trixie /etc/os-release || refuse "These roles are for Debian 12 and 13"
    {% if not keyway_replaces_all | default(false) %}
    for file in $(grep -ls '^# Written by Ansible' /etc/redis/keyway.conf /etc/keyway/meta.conf /etc/keyway/proxy.conf); do
      {{ '' if keyway_tls else '!' }} grep -qx 'tls-cert-file {{ keyway_tls_folder }}/host.crt' "$file" ||
        refuse "Machines with TLS and without cannot talk: keyway_tls is switched by backup.yml before, and restore.yml after"
    done
    {% endif %}
  register: keyway_system
  changed_when: false
  check_mode: false
  when: keyway_system is not defined
