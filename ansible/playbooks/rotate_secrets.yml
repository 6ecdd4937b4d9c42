- name: Run rotate_secrets.yml as keyway.keyway.rotate_secrets
  ansible.builtin.import_playbook: ../rotate_secrets.yml
