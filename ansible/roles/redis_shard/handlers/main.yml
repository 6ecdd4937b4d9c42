- name: Restart Redis
  ansible.builtin.import_tasks: ../tasks/restart.yml
