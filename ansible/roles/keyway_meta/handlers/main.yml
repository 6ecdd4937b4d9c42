# One after the other: a leader hands its leadership on, and the service goes on.
- name: Restart the metadata node
  ansible.builtin.systemd:
    name: keyway-meta
    state: restarted
  throttle: 1
  when: keyway_started is not changed
