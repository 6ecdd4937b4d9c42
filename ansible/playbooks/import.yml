- name: Run import.yml as keyway.keyway.import
  ansible.builtin.import_playbook: ../import.yml
