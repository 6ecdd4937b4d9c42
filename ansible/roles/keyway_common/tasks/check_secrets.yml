# YAML converts an unquoted value before Ansible sees it, so the original text is lost. The messages show only names.
- name: Check that each secret is one line of text
  ansible.builtin.assert:
    that:
      - query('ansible.builtin.vars', keyway_common_secret, default='') | first is not number
      - query('ansible.builtin.vars', keyway_common_secret, default='') | first | string is not search('[\r\n]')
    fail_msg: >-
      {% if query('ansible.builtin.vars', keyway_common_secret, default='') | first is number -%}
      YAML has not read {{ keyway_common_secret }} as text. For example, it turns 0123 into the number 83. Put the value in quotes.
      {%- else -%}
      The value of {{ keyway_common_secret }} has a line break, often from the end of a file or of a YAML block. Remove it.
      {%- endif %}
    quiet: true
  loop:
    - keyway_meta_secret
    - keyway_cluster_password
    - keyway_requirepass
    - keyway_requirepass_also
    - keyway_proxy_password
    - keyway_status_password
    - keyway_sentinel_password
    - keyway_source_password
    - keyway_prometheus_password
    - old_meta_secret
    - old_cluster_password
  loop_control: { loop_var: keyway_common_secret }

- name: Check that the secrets among the settings are text
  ansible.builtin.assert:
    that: >-
      query('ansible.builtin.vars', keyway_common_settings, default={}) | first | dict2items
      | selectattr('key', 'search', 'pass|secret|masterauth|primaryauth') | selectattr('value', 'number') | list | length == 0
    fail_msg: >-
      YAML has not read a password in {{ keyway_common_settings }} as text. For example, it turns 0123 into the number 83.
      Put the value in quotes.
    quiet: true
  loop: [keyway_proxy_settings, keyway_meta_settings, keyway_redis_settings]
  loop_control: { loop_var: keyway_common_settings }
