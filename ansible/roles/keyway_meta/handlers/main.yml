- name: Restart the metadata node
  ansible.builtin.import_tasks: ../tasks/restart.yml
