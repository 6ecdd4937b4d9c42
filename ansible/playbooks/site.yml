- name: Run site.yml as keyway.keyway.site
  ansible.builtin.import_playbook: ../site.yml
