argument_specs:
  main:
    short_description: Install and configure a proxy
    options:
      keyway_proxy_bind:
        type: str
        description: Addresses to listen on.
      keyway_proxy_consistency:
        type: str
        description: Order and atomicity across slots. Use default, strict or per-slot. If empty, clients get those of one server.
      keyway_proxy_durable:
        type: raw
        description: Which replicas must have a write before it is acknowledged. Use auto, off, in-sync or a number. If empty, the proxy uses auto.
      keyway_proxy_settings:
        type: dict
        description: Additional keyway-proxy directives.
      keyway_proxy_hot_restart:
        type: bool
        description: Apply upgrades and changed settings with a hot restart. If false, drain and restart each proxy.
      keyway_proxy_drain_delay:
        type: int
        description: Seconds for which a proxy fails /readyz before it stops. From 0 to 40.
      keyway_proxy_virtual_ip:
        type: str
        description: Virtual IP that a stopping proxy keeps open.
      keyway_sentinel_port:
        type: int
        description: Port for Sentinel-aware clients. 0 disables it.
      keyway_sentinel_master_names:
        type: list
        elements: str
        description: Master names that Sentinel clients can query.
      keyway_sentinel_password:
        type: str
        no_log: true
        description: Password for the Sentinel port.
      keyway_library:
        type: bool
        description: Load the built-in functions on every shard.
      keyway_proxy_open:
        type: bool
        description: Allow an empty keyway_requirepass and turn off protected mode, which gives every client full access.
      keyway_proxy_client_certificates:
        type: bool
        description: Require applications to present a client certificate. Applies only if keyway_tls is set.
