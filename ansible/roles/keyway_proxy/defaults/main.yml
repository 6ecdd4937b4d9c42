# A proxy: where applications connect.

# Addresses to listen on.
keyway_proxy_bind: "*"

# Further directives of keyway-proxy: name and value. See `man keyway-proxy`.
keyway_proxy_settings: {}

# Loads the library of functions (leaderboards, limiters, queues, ...) at every shard: see docs/develop/functions.md.
keyway_library: true

# Whether keyway_requirepass may be empty.
keyway_proxy_open: false

# With keyway_tls: whether applications must show a certificate, as the machines do among themselves.
keyway_proxy_client_certificates: false
