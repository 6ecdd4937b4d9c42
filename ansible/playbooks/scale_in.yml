- name: Run scale_in.yml as keyway.keyway.scale_in
  ansible.builtin.import_playbook: ../scale_in.yml
