# Rotates the metadata secret and the Redis password while the cluster stays online. Put the new values in the
# inventory, and the current values in old.yml as old_meta_secret, old_cluster_password or both. Then run:
#   ansible-playbook rotate_secrets.yml -e @old.yml
# Each proxy gets a hot restart in each phase. If the rotation is interrupted, run the same command again.
# To rotate the client password, see docs/security/credentials.md.
- name: Rotate credentials
  hosts: keyway_meta:keyway_shards:keyway_proxies
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - role: keyway_common
  tasks:
    - name: Check that no host is left out
      ansible.builtin.assert:
        that: ansible_limit is not defined
        fail_msg: This playbook would break the cluster if it skipped a host. No changes were made. Run it without --limit.
        quiet: true

    - name: Collect the old and new credentials
      ansible.builtin.set_fact:
        keyway_old: ["{{ old_meta_secret | default(keyway_meta_secret) }}", "{{ old_cluster_password | default(keyway_cluster_password) }}"]
        keyway_new: ["{{ keyway_meta_secret }}", "{{ keyway_cluster_password }}"]
      no_log: true

    - name: Read the progress of any interrupted rotation
      ansible.builtin.command: cat /var/cache/keyway/rotation
      register: keyway_rotated
      changed_when: false
      failed_when: false
      check_mode: false
      no_log: true # The file contains a hash of the passwords.

    # A host records a phase only after all hosts have completed it, so they all resume after the latest one.
    # Phase 1 accepts both the old and new credentials, phase 2 switches to the new ones, and phase 3 revokes the old ones.
    - name: Rotate the credentials in three phases # noqa: var-naming[no-role-prefix]
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: rotate
      loop: [1, 2, 3]
      loop_control:
        loop_var: keyway_round
      vars:
        keyway_meta_secret: "{{ (keyway_old if keyway_round == 1 else keyway_new)[0] }}"
        keyway_cluster_password: "{{ (keyway_old if keyway_round == 1 else keyway_new)[1] }}"
        keyway_meta_secret_also: "{{ (keyway_old if keyway_round == 2 else keyway_new)[0] }}"
        keyway_cluster_password_also: "{{ (keyway_old if keyway_round == 2 else keyway_new)[1] }}"
        keyway_rotation: "{{ (keyway_old + keyway_new + [keyway_requirepass, keyway_requirepass_also]) | to_json | hash('sha256') }}"
      when: >-
        ansible_play_hosts | map('extract', hostvars, ['keyway_rotated', 'stdout']) | select('match', keyway_rotation)
        | map('split') | map('last') | map('int') | select('ge', keyway_round) | list | length == 0
