# Stops an upgrade if the cluster uses something that the new version has removed. The settings are those of base/config/removed.c.
- name: Check for removed settings
  vars:
    keyway_cluster_removed:
      cross-slot-max-hops: >-
        Scripts no longer have a hop limit. To end an endless one, run `keyway-cli transactions abort`.
      move-together-for: >-
        Slots no longer move automatically. To keep related keys on one shard, use a hash tag, a key family or a numbered
        database.
      mset-atomic: >-
        MSET and MGET are now atomic by default. If it was 'yes', set 'consistency strict' instead while proxies of 0.2
        remain, or if the cluster is not attached.
      secret: Use 'meta-secret' instead.
      secret-also: Use 'meta-secret-also' instead.
    # The values can be passwords, so no message may depend on these settings.
    keyway_cluster_inventory_names: "{{ (keyway_proxy_settings | default({}) | list + keyway_meta_settings | default({}) | list) | map('lower') | list }}"
  block:
    - name: Find the files and units that have a removed setting
      ansible.builtin.script:
        cmd: find_settings.py {{ keyway_cluster_config_dir | default('/etc/keyway') | quote }} {{ keyway_cluster_removed | join(' ') }}
      register: keyway_cluster_removed_search
      changed_when: false
      check_mode: false

    - name: Check that no removed setting is configured
      vars:
        keyway_cluster_removed_places: >-
          {{ keyway_cluster_removed_search.stdout_lines | select('match', item.key ~ ' ') | map('regex_replace', '^[^ ]+ ', '') | list }}
      ansible.builtin.assert:
        that: keyway_cluster_removed_places | length == 0 and item.key not in keyway_cluster_inventory_names
        fail_msg: >-
          The new version has no setting '{{ item.key }}', but it is set in {{ keyway_cluster_removed_places | join(' and ') or 'the inventory' }}.
          Nothing was upgraded. Remove it, and run the playbook again. {{ item.value }}
        quiet: true
      loop: "{{ keyway_cluster_removed | dict2items }}"
      loop_control:
        label: "{{ item.key }}"

# If the service is unreachable, the health check stops the playbook.
- name: Read the running operations # noqa: run-once[task]
  ansible.builtin.command: keyway-cli ops --json --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_cluster_operations
  changed_when: false
  check_mode: false
  failed_when: false
  run_once: true

- name: Check that no atomic migration is running # noqa: run-once[task]
  ansible.builtin.assert:
    that: keyway_cluster_operations.stdout | default('') is not search('atomic=yes')
    fail_msg: >-
      A slot migration with --atomic is running, and the new version cannot finish it. Nothing was upgraded. Wait for it with
      `keyway-cli ops watch`, or stop it with `keyway-cli ops cancel`. Then run the playbook again.
    quiet: true
  run_once: true
