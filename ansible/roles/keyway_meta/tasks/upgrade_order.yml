# Adds the host to the group keyway_meta_early, unless it leads other nodes. If the service is unreachable, the health
# check stops the playbook.
- name: List the metadata nodes
  ansible.builtin.command: keyway-cli meta list --json --meta {{ keyway_meta_nodes }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_meta_roles
  changed_when: false
  check_mode: false
  failed_when: false

- name: Put the followers before the leader
  vars:
    keyway_meta_listed: "{{ keyway_meta_roles.stdout | from_json if keyway_meta_roles.rc == 0 else [] }}"
    keyway_meta_leaders: "{{ keyway_meta_listed | selectattr('role', 'defined') | selectattr('role', 'eq', 'leader') | map(attribute='id') | list }}"
  ansible.builtin.group_by:
    key: keyway_meta_early
  changed_when: false
  when: keyway_meta_listed | length == 1 or keyway_meta_id | int not in keyway_meta_leaders
