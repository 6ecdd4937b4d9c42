# Changes secrets while clients are served. Write the new ones into the inventory, and name those that they replace:
#   ansible-playbook rotate_secrets.yml -e @old.yml      with old_secret, old_redis_password, or both
# For the clients' password set keyway_requirepass to the new one and keyway_requirepass_also to the old one, until all
# applications have changed. Interrupted, the same command goes on.
- name: Rotate
  hosts: keyway_meta:keyway_shards:keyway_proxies
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - role: keyway_common
  tasks:
    - name: Name the old and the new secrets
      ansible.builtin.set_fact:
        keyway_old: ["{{ old_secret | default(keyway_secret) }}", "{{ old_redis_password | default(keyway_redis_password) }}"]
        keyway_new: ["{{ keyway_secret }}", "{{ keyway_redis_password }}"]
      no_log: true

    - name: See how far an earlier run has come
      ansible.builtin.command: cat /var/cache/keyway/rotation
      register: keyway_rotated
      changed_when: false
      failed_when: false
      check_mode: false

    # First all accept the new ones, too; then all use them; then nobody accepts the old ones.
    - name: Change them in three rounds
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: rotate
      loop: [1, 2, 3]
      loop_control:
        loop_var: keyway_round
      vars:
        keyway_secret: "{{ (keyway_old if keyway_round == 1 else keyway_new)[0] }}"
        keyway_redis_password: "{{ (keyway_old if keyway_round == 1 else keyway_new)[1] }}"
        keyway_secret_also: "{{ (keyway_old if keyway_round == 2 else keyway_new)[0] }}"
        keyway_redis_password_also: "{{ (keyway_old if keyway_round == 2 else keyway_new)[1] }}"
        keyway_rotation: "{{ (keyway_old + keyway_new + [keyway_requirepass, keyway_requirepass_also]) | to_json | hash('sha256') }}"
      when: keyway_rotation not in keyway_rotated.stdout or keyway_rotated.stdout.split()[-1] | int < keyway_round
