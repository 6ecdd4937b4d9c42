# Stops before harm: nothing is changed while the whole is not well, or while something else is changing it.
- name: Look at the whole
  ansible.builtin.command: keyway-cli status --json --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_status
  changed_when: false
  check_mode: false
  failed_when: false
  retries: 60
  delay: 1
  until: keyway_status.rc == 0 and (keyway_status.stdout | from_json).operations | length == 0

- name: Stop unless all is well
  ansible.builtin.assert:
    that: keyway_status.rc == 0 and (keyway_status.stdout | from_json).operations | length == 0
    fail_msg: >-
      {% if keyway_status.rc not in [0, 3] -%}
      The metadata service does not answer, or has no majority: {{ keyway_status.stderr }}
      {%- else -%}
      The whole is not well, or something is under way; `keyway-cli status` says more.
      {{ (keyway_status.stdout | from_json).reasons | join('; ') }}
      {%- endif %}
    quiet: true
