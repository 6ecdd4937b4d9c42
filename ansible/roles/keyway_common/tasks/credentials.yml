# Writes the files from which keyway-cli and redis-cli get their passwords. Never pass a secret to another task in its
# arguments or `environment`: Ansible shows both in verbose output, in the process list and in the host's journal.
# The files are temporary and rewritten by every run, so they do not count as a change, and check mode needs them too.
- name: Provide the credentials to keyway-cli and redis-cli
  block:
    - name: Write the credentials files
      ansible.builtin.shell:
        cmd: |
          set -e
          umask 077
          mkdir -p {{ keyway_credentials_dir }}
          cd {{ keyway_credentials_dir }}
          IFS= read -r password
          printf %s "$password" >new.$$
          mv new.$$ cluster-password
          cat >new.$$
          mv new.$$ credentials.conf
        stdin: |
          {{ keyway_cluster_password }}
          {{ lookup('ansible.builtin.template', 'credentials.conf.j2') }}
      register: keyway_common_credentials_written
      changed_when: false
      check_mode: false
      no_log: true
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot write the credentials to {{ keyway_credentials_dir }}: {{ keyway_hidden_error }}"
