# Of keyway_redis_user, as ACL SETUSER takes them. There are two while rotate_secrets.yml runs.
redis_password_rules: >-
  #{{ [keyway_redis_password, keyway_redis_password_also | default(keyway_redis_password)] | unique | map('hash', 'sha256') | join(' #') }}

# This file is there while Redis runs with an older configuration.
redis_restart_note: /run/keyway-restart-redis
