- name: Run reboot.yml as keyway.keyway.reboot
  ansible.builtin.import_playbook: ../reboot.yml
