- name: Restart the outdated services on {{ keyway_restarting_host }}
  ansible.builtin.script:
    cmd: apply.py restart {{ keyway_common_plan | combine(keyway_common_plan_context) | to_json | quote }}
  environment: "{{ keyway_cli_environment }}"
  changed_when: true
  any_errors_fatal: true
