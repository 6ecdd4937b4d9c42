# Installs and configures a proxy.

# Addresses to listen on. "*" means all IPv4 addresses.
keyway_proxy_bind: "*"

# Order and atomicity across slots: default, strict or per-slot. If this is empty, clients get those of one server.
# See docs/concepts/consistency.md.
keyway_proxy_consistency: ""

# Which replicas must have a write before it is acknowledged: auto, off, in-sync or a number. If this is empty, the proxy
# uses auto, with which no automatic failover loses an acknowledged write. See docs/concepts/consistency.md.
keyway_proxy_durable: ""

# Additional keyway-proxy directives, as a mapping of names to values. See `man keyway-proxy`.
keyway_proxy_settings: {}

# Apply upgrades and changed settings with a hot restart. If false, each proxy is drained, stopped and started instead.
keyway_proxy_hot_restart: true

# Seconds for which a proxy fails /readyz before it stops, so that load balancers notice. From 0 to 40.
keyway_proxy_drain_delay: 5

# The virtual IP that a stopping proxy keeps open.
keyway_proxy_virtual_ip: "{{ keyway_address }}"

# Port for Sentinel-aware clients, usually 26379. 0 disables it. See docs/migrate/from-sentinel.md.
keyway_sentinel_port: 0 # noqa: var-naming[no-role-prefix]
keyway_sentinel_master_names: [mymaster] # noqa: var-naming[no-role-prefix]
# If empty, the Sentinel port requires no password. It reveals the addresses of the proxies, but no data.
keyway_sentinel_password: "" # noqa: var-naming[no-role-prefix]

# Load the built-in functions (leaderboards, rate limiters and queues) on every shard. See docs/develop/functions.md.
keyway_library: true # noqa: var-naming[no-role-prefix]

# Allow an empty keyway_requirepass, and turn off protected mode. Any client that can reach a proxy then has full access.
keyway_proxy_open: false

# Require applications to present a client certificate. Applies only if keyway_tls is set.
keyway_proxy_client_certificates: false
