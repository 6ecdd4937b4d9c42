- name: Run failover_drill.yml as keyway.keyway.failover_drill
  ansible.builtin.import_playbook: ../failover_drill.yml
