- name: Configure the metadata service
  block:
    - name: Write meta.conf
      ansible.builtin.template:
        src: meta.conf.j2
        dest: /etc/keyway/meta.conf
        owner: keyway
        group: keyway
        mode: "0640"
      diff: false
      no_log: true
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot write /etc/keyway/meta.conf: {{ keyway_hidden_error }}"

# Restarts one host at a time. Comparing timestamps also catches a change that an interrupted run left unapplied.
- name: Restart the metadata node if its configuration changed
  ansible.builtin.shell: |
    set -e
    systemctl --quiet is-active keyway-meta || exit 0
    began=$(systemctl show --value --timestamp=us+utc --property=InactiveExitTimestamp keyway-meta)
    [ -n "$(find /etc/keyway/meta.conf -newermt "$began")" ] || exit 0
    systemctl restart keyway-meta
    echo restarted
  register: keyway_restart
  changed_when: keyway_restart.stdout == 'restarted'
  throttle: 1
