- name: Check the secrets
  ansible.builtin.assert:
    that:
      - keyway_secret | length >= 8
      - keyway_redis_password | length > 0
    fail_msg: Set keyway_secret (8 characters or more) and keyway_redis_password in the inventory
    quiet: true

- name: Look at the system
  ansible.builtin.setup:
    gather_subset: [min, distribution]
  when: ansible_distribution is not defined

- name: Check the system
  ansible.builtin.assert:
    that:
      - ansible_distribution == 'Debian'
      - ansible_distribution_major_version in ['12', '13']
    fail_msg: These roles are for Debian 12 and 13
    quiet: true
