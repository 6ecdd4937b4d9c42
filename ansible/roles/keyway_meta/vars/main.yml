# True unless this node is a founding member. A service that does not respond still exists if another host was initialized
# without this node. Needs keyway_meta_first and keyway_meta_members.
keyway_meta_joins: >-
  {{ 'join yes' in keyway_meta_first.stdout if keyway_meta_first.rc == 0 else keyway_meta_members.rc == 0 or
     groups['keyway_meta'] | map('extract', hostvars) | map(attribute='keyway_meta_first.stdout', default='') | select
     | reject('search', ' ' ~ keyway_meta_id ~ '=') | list | length > 0 }}

# For tasks/apply.yml of keyway_common.
keyway_meta_plan:
  kind: meta
  units: [{ service: keyway-meta, keyway_conf: /etc/keyway/meta.conf, id: "{{ keyway_meta_id }}" }]
