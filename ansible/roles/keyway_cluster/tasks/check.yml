# Stops the playbook if the cluster is unhealthy, or if a failover or slot migration is in progress. A full
# primary does not count, because adding shards or memory is the fix for that. Nor do reasons that match keyway_cluster_tolerated.
- name: Wait for the cluster to be healthy and idle
  ansible.builtin.command: keyway-cli status --json --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_cluster_status
  changed_when: false
  check_mode: false
  failed_when: false
  retries: "{{ keyway_cluster_patience | default(60) }}"
  delay: 1
  until: &ready >-
    keyway_cluster_status.rc in [0, 3] and (keyway_cluster_status.stdout | from_json).operations | length == 0 and
    (keyway_cluster_status.stdout | from_json).reasons | reject('search', 'rejects writes [(]OOM')
    | reject('match', keyway_cluster_tolerated | default('$')) | list | length == 0

- name: Check that the cluster is healthy and idle
  ansible.builtin.assert:
    that: *ready
    fail_msg: >-
      {% if keyway_cluster_status.rc not in [0, 3, 4] -%}
      The metadata service is unreachable or has no quorum. Check keyway-meta on the metadata hosts, then run the
      playbook again. Details: {{ keyway_cluster_status.stderr }}
      {%- else -%}
      The cluster is unhealthy, or a failover or slot migration is in progress. Run `ansible-playbook status.yml` for
      details, and run this playbook again when the cluster is healthy.
      {{ (keyway_cluster_status.stdout | from_json).reasons | join('; ') }}
      {{ (keyway_cluster_status.stdout | from_json).warnings | select('search', 'former primar') | join(' ') }}
      {%- endif %}
    quiet: true
