- name: Run restore.yml as keyway.keyway.restore
  ansible.builtin.import_playbook: ../restore.yml
