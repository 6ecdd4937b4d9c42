- name: Reload keepalived
  ansible.builtin.systemd:
    name: keepalived
    state: reloaded
  ignore_errors: "{{ ansible_check_mode }}"
