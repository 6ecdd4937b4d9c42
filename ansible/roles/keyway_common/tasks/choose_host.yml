# Continues the play only on the first of its hosts that is reachable. The other hosts do not fail with it, so a play that
# is followed by another one needs any_errors_fatal.
- name: Find the hosts that are reachable
  ansible.builtin.raw: "true"
  become: false
  register: keyway_common_contact
  changed_when: false
  check_mode: false
  ignore_unreachable: true
  any_errors_fatal: false # It would stop the play despite ignore_unreachable.

- name: Choose the first reachable host
  ansible.builtin.set_fact:
    keyway_common_chosen: >-
      {{ ansible_play_hosts | map('extract', hostvars) | rejectattr('keyway_common_contact.unreachable', 'defined')
         | map(attribute='inventory_hostname') | first | default('') }}

- name: Check that a host is reachable
  ansible.builtin.assert:
    that: keyway_common_chosen | length > 0
    fail_msg: "No metadata host is reachable. {{ keyway_common_contact.msg | default('') }}"
    quiet: true

- name: Skip the other hosts
  ansible.builtin.meta: end_host
  when: inventory_hostname != keyway_common_chosen
