# Runs on all hosts. Afterward, every service is stopped and has no data, so that the roles build a new cluster.
- name: Stop all services and move their data aside
  ansible.builtin.shell: |
    set -e
    systemctl stop {{ item.service }}
    {% if item.directory is defined %}
    aside={{ item.directory }}/data.before-$(date -u +%Y-%m-%dT%H%M%SZ)
    mkdir -p -m 700 "$aside"
    find {{ item.directory }} -mindepth 1 -maxdepth 1 ! -name '*.before-*' ! -name lost+found -exec mv -t "$aside" {} +
    {% endif %}
    {{ item.more | default('') }}
  loop:
    - { group: keyway_proxies, service: keyway-proxy }
    # A new metadata node requires an empty data directory.
    - group: keyway_meta
      service: keyway-meta
      directory: /var/lib/keyway
      more: mv "$aside" "/var/lib/keyway.${aside##*.}" && rm -f /etc/keyway/meta-first.conf
    - { group: keyway_shards, service: redis-server, directory: /var/lib/redis }
  loop_control:
    label: "{{ item.service }}"
  changed_when: true
  when: inventory_hostname in groups[item.group]
