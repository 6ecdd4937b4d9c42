# Restarts one host at a time, if its configuration changed. This is also the handler.
- name: Restart the proxy
  ansible.builtin.shell: if {{ keyway_is_outdated | replace('SERVICE', 'proxy') }}; then systemctl restart keyway-proxy && echo restarted; fi
  register: keyway_restart
  changed_when: keyway_restart.stdout == 'restarted'
  throttle: 1
