# Restarts one proxy at a time, if its configuration or its binary has changed. This is also the handler.
# SIGTERM drains the proxy. After a failed hot restart the old process still serves, so the playbook stops instead.
- name: Restart the proxy
  ansible.builtin.shell: |
    pid=$(systemctl show --value --property=MainPID keyway-proxy)
    [ "$pid" != 0 ] || exit 0
    {% if not keyway_proxy_restarts | default(false) | bool %}
    {{ keyway_is_outdated | replace('SERVICE', 'proxy') }} || exit 0
    {% endif %}
    {% if keyway_proxy_hot_restart | bool %}
    keyway-proxy --upgrade "$pid"
    case $? in
    0) exit ;;
    3) ;; # The running version has no hot restart.
    *)
      echo "The hot restart failed, and the previous process is still serving. Fix the problem and run the playbook again," \
        "or pass -e keyway_proxy_hot_restart=no to drain and restart the proxy instead." >&2
      exit 1
      ;;
    esac
    {% endif %}
    systemctl restart keyway-proxy && echo "Drained and restarted the proxy."
  register: keyway_restart
  changed_when: keyway_restart.stdout | length > 0
  throttle: 1
