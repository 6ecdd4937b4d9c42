- name: Check the form of the secrets once per run
  ansible.builtin.include_tasks:
    file: check_secrets.yml
    apply: { tags: [always] }
  when: keyway_common_system is not defined
  tags: [always]

- name: Check that the required credentials are set
  ansible.builtin.assert:
    that:
      - keyway_meta_secret | length >= 8
      - keyway_cluster_password | length > 0
    fail_msg: Credentials are missing or too short. Set 'keyway_meta_secret' (at least 8 characters) and 'keyway_cluster_password'.
    quiet: true
  tags: [always]

- name: Check the host once per run
  ansible.builtin.include_tasks:
    file: check_system.yml
    apply: { tags: [always] }
  when: keyway_common_system is not defined
  tags: [always]

- name: Write the credentials once per run
  ansible.builtin.include_tasks:
    file: credentials.yml
    apply: { tags: [always] }
  when: keyway_common_credentials_written is not defined
  tags: [always]
