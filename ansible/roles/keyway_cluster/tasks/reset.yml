# Runs on all hosts. Afterward, every service is stopped and has no data, so that the roles build a new cluster.
# The directories shard* belong to other nodes on the same host.
- name: Stop all services and move their data aside
  ansible.builtin.shell: |
    set -e
    systemctl stop {{ item.service }}
    {% if item.dir is defined %}
    aside={{ item.dir }}/data.before-$(date -u +%Y-%m-%dT%H%M%SZ)
    mkdir -p -m 700 "$aside"
    find {{ item.dir }} -mindepth 1 -maxdepth 1 ! -name '*.before-*' ! -name lost+found ! -name 'shard*' -exec mv -t "$aside" {} +
    {% endif %}
    {{ item.more | default('') }}
  loop: "{{ keyway_services + keyway_redis_own_nodes }}"
  vars:
    keyway_services:
      - { group: keyway_proxies, service: keyway-proxy }
      # A new metadata node requires an empty data directory.
      - group: keyway_meta
        service: keyway-meta
        dir: /var/lib/keyway
        more: mv "$aside" "/var/lib/keyway.${aside##*.}" && rm -f /etc/keyway/meta-first.conf
  loop_control:
    label: "{{ item.service }}"
  changed_when: true
  when: inventory_hostname in groups[item.group | default('keyway_shards')]
