# For tasks/apply.yml of keyway_common.
keyway_proxy_plan:
  kind: proxy
  units: [{ service: keyway-proxy, keyway_conf: /etc/keyway/proxy.conf }]
  hot_restart: "{{ keyway_proxy_hot_restart | bool }}"
