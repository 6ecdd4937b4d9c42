- name: Run backup.yml as keyway.keyway.backup
  ansible.builtin.import_playbook: ../backup.yml
