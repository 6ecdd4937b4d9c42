# Validates and installs a component's configuration, and restarts it where necessary. files/apply.py does the work.
# keyway_common_plan has the component's `kind`, its `units` on this host, and the options of its class in that script. The wanted
# file of each unit is keyway_credentials_dir/SERVICE.conf, unless `staged` is false.
- name: Validate the configuration, and start what is stopped
  ansible.builtin.script:
    cmd: apply.py {{ keyway_common_plan.action | default('start') }} {{ keyway_common_plan | combine(keyway_common_plan_context) | to_json | quote }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_common_applied
  changed_when: keyway_common_applied.stdout | default('') | trim | length > 0
  check_mode: false
  any_errors_fatal: true

# Each host includes the file with its own loop item, so each restart is a separate task, and a failure stops the play
# before the next one. With `throttle`, a single task would continue on the other hosts.
- name: Restart the outdated services, one host at a time
  ansible.builtin.include_tasks:
    file: restart.yml
    apply: { tags: [always] }
  loop: ["{{ inventory_hostname }}"]
  loop_control: { loop_var: keyway_restarting_host }
  when: "'outdated ' in keyway_common_applied.stdout and not keyway_common_dry_run"
