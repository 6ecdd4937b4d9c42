- name: Configure the proxy
  block:
    - name: Write proxy.conf
      ansible.builtin.template:
        src: proxy.conf.j2
        dest: /etc/keyway/proxy.conf
        owner: keyway
        group: keyway
        mode: "0640"
      diff: false
      no_log: true
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot write /etc/keyway/proxy.conf: {{ keyway_hidden_error }}"

# Restarts one host at a time. Comparing timestamps also catches a change that an interrupted run left unapplied.
- name: Restart the proxy if its configuration changed
  ansible.builtin.shell: |
    set -e
    systemctl --quiet is-active keyway-proxy || exit 0
    began=$(systemctl show --value --timestamp=us+utc --property=InactiveExitTimestamp keyway-proxy)
    [ -n "$(find /etc/keyway/proxy.conf -newermt "$began")" ] || exit 0
    systemctl restart keyway-proxy
    echo restarted
  register: keyway_restart
  changed_when: keyway_restart.stdout == 'restarted'
  throttle: 1
