# A shell check avoids gathering facts, which takes several seconds per host. vars/main.yml interprets its output.
- name: Check the operating system and the TLS mode
  ansible.builtin.shell: |
    die() { echo "$*" >&2; exit 1; }
    [ ! -e /usr/lib/keyway/keyway-cli.archive ] || echo archive
    ! command -v apt-get >/dev/null || echo "apt $(dpkg --print-architecture)"
    {% if not keyway_replaces_all | default(false) %}
    for file in $(grep -ls '^# Written by Ansible' /etc/redis/keyway*.conf /etc/valkey/keyway*.conf /etc/keyway/meta.conf /etc/keyway/proxy.conf); do
      {{ '' if keyway_tls else '!' }} grep -qx 'tls-cert-file {{ keyway_tls_folder }}/host.crt' "$file" ||
        die "Cannot turn TLS on or off in a running cluster. Run backup.yml with the previous 'keyway_tls', then restore.yml with the new one."
    done
    {% endif %}
  register: keyway_common_system
  changed_when: false
  check_mode: false
