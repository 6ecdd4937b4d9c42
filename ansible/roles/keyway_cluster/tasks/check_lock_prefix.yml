# Stops an upgrade if the cluster uses the 'lock-prefix' of Keyway 0.1. Old and new proxies would each grant the same lock.
- name: Find the files and units that set the lock prefix
  ansible.builtin.script:
    cmd: find_lock_prefix.py {{ keyway_cluster_config_dir | default('/etc/keyway') | quote }}
  register: keyway_cluster_prefix_search
  changed_when: false
  check_mode: false

- name: Check that the lock prefix is not configured
  vars:
    keyway_cluster_prefix_places: "{{ keyway_cluster_prefix_search.stdout_lines | select | list }}"
    keyway_cluster_prefix_problem: The new version has no 'lock-prefix' or 'lock-prefix-user-quota', but one of them is set in
    keyway_cluster_prefix_fix: >-
      Nothing was upgraded. Lock libraries now use 'durable in-sync' ('keyway_proxy_durable') instead. Stop the lock users and
      remove the setting with Keyway 0.1, then run the playbook again. See 'Remove lock-prefix' in docs/operate/upgrades.md.
  block:
    # The settings can contain passwords, so the message must not be derived from them.
    - name: Check the inventory for the lock prefix
      ansible.builtin.assert:
        that:
          - keyway_proxy_settings | default({}) | select('match', '(?i)lock-prefix') | list | length == 0
          - keyway_meta_settings | default({}) | select('match', '(?i)lock-prefix') | list | length == 0
        fail_msg: "{{ keyway_cluster_prefix_problem }} the inventory. {{ keyway_cluster_prefix_fix }}"
        quiet: true

    - name: Check the host for the lock prefix
      ansible.builtin.assert:
        that: keyway_cluster_prefix_places | length == 0
        fail_msg: "{{ keyway_cluster_prefix_problem }} {{ keyway_cluster_prefix_places | join(' and ') }}. {{ keyway_cluster_prefix_fix }}"
        quiet: true

- name: Check that the metadata service no longer needs the lock prefix # noqa: run-once[task]
  ansible.builtin.script:
    cmd: check_lock_prefix.py {{ 'check' if ansible_check_mode else 'snapshot' }} {{ keyway_meta_nodes | quote }}
  environment: "{{ keyway_cli_environment }}"
  register: keyway_cluster_prefix_check
  changed_when: keyway_cluster_prefix_check.stdout | default('') | trim | length > 0
  check_mode: false
  run_once: true
