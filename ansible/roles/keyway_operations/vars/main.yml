# The addresses of the metadata nodes and the proxies, by host.
keyway_operations_ips: >-
  {%- set ips = {} -%}
  {%- for host in groups['keyway_meta'] + groups['keyway_proxies'] -%}
  {%- set _ = ips.update({host: hostvars[host].keyway_ip | default(hostvars[host].ansible_host | default(host))}) -%}
  {%- endfor -%}
  {{ ips }}

# The administrator's login to the proxies. The inventory may define it only for their group.
keyway_operations_login: >-
  {%- set of = hostvars[groups['keyway_proxies'][0]] -%}
  {%- set user = of.keyway_proxy_user | default(keyway_proxy_user) -%}
  {{ {'user': user,
      'password': of.keyway_proxy_password | default(keyway_proxy_password) if user else of.keyway_requirepass | default(keyway_requirepass)} }}
