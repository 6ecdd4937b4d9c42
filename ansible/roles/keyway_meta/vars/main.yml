# True unless this node is a founding member. A service that does not respond still exists if another host was initialized
# without this node. Needs keyway_first and keyway_members.
keyway_meta_joins: >-
  {{ 'join yes' in keyway_first.stdout if keyway_first.rc == 0 else keyway_members.rc == 0 or
     groups['keyway_meta'] | map('extract', hostvars) | map(attribute='keyway_first.stdout', default='') | select
     | reject('search', ' ' ~ keyway_meta_id ~ '=') | list | length > 0 }}
