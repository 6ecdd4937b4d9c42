- name: Run scale_out.yml as keyway.keyway.scale_out
  ansible.builtin.import_playbook: ../scale_out.yml
