- name: Run rolling_upgrade.yml as keyway.keyway.rolling_upgrade
  ansible.builtin.import_playbook: ../rolling_upgrade.yml
