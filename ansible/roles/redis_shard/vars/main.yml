# ACL password rules for keyway_redis_user. There are two passwords while rotate_secrets.yml runs.
redis_password_rules: >-
  #{{ [keyway_redis_password, keyway_redis_password_also | default(keyway_redis_password)] | unique | map('hash', 'sha256') | join(' #') }}

# This marker file exists while Redis needs a restart to apply its configuration.
redis_restart_note: /run/keyway-restart-redis

redis_module_path: /usr/lib/keyway/keyway.so
