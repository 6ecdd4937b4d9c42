# Installs and configures a proxy.

# Addresses to listen on. "*" means all IPv4 addresses.
keyway_proxy_bind: "*"

# Additional keyway-proxy directives, as a mapping of names to values. See `man keyway-proxy`.
keyway_proxy_settings: {}

# Load the built-in functions (leaderboards, rate limiters and queues) on every shard. See docs/develop/functions.md.
keyway_library: true

# Allow an empty keyway_requirepass. Any client that can reach a proxy then has full access.
keyway_proxy_open: false

# Require applications to present a client certificate. Applies only if keyway_tls is set.
keyway_proxy_client_certificates: false
