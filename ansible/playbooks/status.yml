- name: Run status.yml as keyway.keyway.status
  ansible.builtin.import_playbook: ../status.yml
