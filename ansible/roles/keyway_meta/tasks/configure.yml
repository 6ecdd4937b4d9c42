- name: Configure the metadata service
  block:
    - name: Write meta.conf
      ansible.builtin.template:
        src: meta.conf.j2
        dest: /etc/keyway/meta.conf
        owner: keyway
        group: keyway
        mode: "0640"
        validate: keyway-meta %s --check-config
      diff: false
      no_log: true
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot write /etc/keyway/meta.conf: {{ keyway_hidden_error }}"
