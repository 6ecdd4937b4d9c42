# Checks that the operator has installed keyway_common_programs on a host without apt.
- name: Check that the required programs are installed
  ansible.builtin.shell: |
    for program in {{ keyway_common_programs | join(' ') }}; do
      command -v $program && continue
      echo "$program is missing, and the playbooks cannot install it without apt. Install it, then run the playbook again." >&2
      exit 1
    done
  changed_when: false
  check_mode: false
