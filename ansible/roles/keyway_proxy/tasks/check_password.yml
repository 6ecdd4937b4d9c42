# Stops an upgrade that would lock the clients out. Protected mode denies remote clients while no password is required.
- name: Check that the proxy's clients authenticate
  when: not keyway_proxy_open | bool and not (keyway_tls | length > 0 and keyway_proxy_client_certificates | bool)
  block:
    - name: Find out whether the running proxy requires a password
      ansible.builtin.script:
        cmd: probe_password.py {{ keyway_ip | quote }} {{ keyway_proxy_port | int }} {{ 'tls' if keyway_tls else 'tcp' }}
      register: keyway_proxy_probe
      changed_when: false
      check_mode: false

    - name: Check that the proxy has a password
      ansible.builtin.assert:
        that: keyway_requirepass | length > 0 and keyway_proxy_probe.stdout | trim != 'open'
        fail_msg: >-
          The proxy or the inventory has no client password, so the new version would deny all clients on other hosts.
          Nothing was upgraded. Give the applications a password, set 'keyway_requirepass', and run site.yml of the installed
          version. To keep serving clients without a password, set 'keyway_proxy_open' to true.
        quiet: true
