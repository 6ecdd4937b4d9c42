- name: Configure the proxy
  block:
    - name: Write proxy.conf
      ansible.builtin.template:
        src: proxy.conf.j2
        dest: /etc/keyway/proxy.conf
        owner: keyway
        group: keyway
        mode: "0640"
        validate: keyway-proxy %s --check-config
      diff: false
      no_log: true
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot write /etc/keyway/proxy.conf: {{ keyway_hidden_error }}"
