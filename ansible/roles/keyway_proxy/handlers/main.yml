# One after the other, so that clients always find one.
- name: Restart the proxy
  ansible.builtin.systemd:
    name: keyway-proxy
    state: restarted
  throttle: 1
  when: keyway_started is not changed
