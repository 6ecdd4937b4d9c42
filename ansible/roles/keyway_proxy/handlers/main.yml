- name: Restart the proxy
  ansible.builtin.import_tasks: ../tasks/restart.yml
