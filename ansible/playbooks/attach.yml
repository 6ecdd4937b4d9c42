- name: Run attach.yml as keyway.keyway.attach
  ansible.builtin.import_playbook: ../attach.yml
