# Only apply.py installs this temporary file, so writing it is not a change, and check mode needs it too.
- name: Prepare the configuration of the nodes
  block:
    # There are two passwords while rotate_secrets.yml runs. In check mode, the programs may not be installed yet.
    - name: Generate keyway.conf
      ansible.builtin.shell:
        cmd: |
          set -e
          umask 077
          cd {{ keyway_credentials_dir }}
          IFS= read -r KEYWAY_CLUSTER_PASSWORD
          IFS= read -r KEYWAY_CLUSTER_PASSWORD_ALSO
          export KEYWAY_CLUSTER_PASSWORD KEYWAY_CLUSTER_PASSWORD_ALSO KEYWAY_CLUSTER_USERNAME={{ keyway_cluster_username | quote }}
          echo '# Written by Ansible, role keyway_redis.' >new.$$
          keyway-cli node config --server {{ keyway_redis_server }}-server >>new.$$ {{ '|| true' if ansible_check_mode else '' }}
          cat >>new.$$
          mv new.$$ {{ keyway_node.service }}.conf
        stdin: |
          {{ keyway_cluster_password }}
          {{ keyway_cluster_password_also | default('') }}
          {{ lookup('ansible.builtin.template', 'keyway.conf.j2') }}
      loop: "{{ keyway_redis_own_nodes }}"
      loop_control: { loop_var: keyway_node }
      changed_when: false
      check_mode: false
      no_log: true
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot generate keyway.conf: {{ keyway_hidden_error }}"
