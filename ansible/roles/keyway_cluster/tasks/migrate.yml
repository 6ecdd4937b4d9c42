# Runs the keyway-cli command in keyway_cluster_migration, after showing its plan and the delays that clients will notice.
- name: Plan the slot migration
  ansible.builtin.command: keyway-cli {{ keyway_cluster_migration }} --dry-run --username {{ keyway_cluster_username }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_cluster_plan
  changed_when: false
  check_mode: false

- name: Show the plan
  ansible.builtin.debug:
    var: keyway_cluster_plan.stdout_lines

- name: Run the slot migration
  ansible.builtin.command: keyway-cli {{ keyway_cluster_migration }} --username {{ keyway_cluster_username }} --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_cluster_migrated
  changed_when: true

- name: Show the result, including anything that could not be spread
  ansible.builtin.debug:
    msg: "{{ keyway_cluster_migrated.stdout_lines + keyway_cluster_migrated.stderr_lines }}"
  when: keyway_cluster_migrated is not skipped
