# Prints the output of `keyway-cli status` and `keyway-cli doctor`.
- name: Show the cluster status
  hosts: keyway_meta
  become: true
  gather_facts: false
  pre_tasks:
    - name: Choose a metadata host
      ansible.builtin.import_role:
        name: keyway_common
        tasks_from: choose_host
  roles:
    - role: keyway_common
  tasks:
    - name: Run keyway-cli status and keyway-cli doctor
      ansible.builtin.command: keyway-cli {{ item }} --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      register: keyway_said
      changed_when: false
      check_mode: false
      failed_when: keyway_said.rc not in [0, 3, 4]
      loop:
        - status
        - doctor --username {{ keyway_cluster_username }}

    - name: Print the results
      ansible.builtin.debug:
        msg: "{{ item.stdout_lines }}"
      loop: "{{ keyway_said.results }}"
      loop_control:
        label: "{{ item.item | split | first }}"
