- name: Run finalize_upgrade.yml as keyway.keyway.finalize_upgrade
  ansible.builtin.import_playbook: ../finalize_upgrade.yml
