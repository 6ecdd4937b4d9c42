argument_specs:
  main:
    short_description: Install and configure a proxy
    options:
      keyway_proxy_bind:
        type: str
        description: Addresses to listen on.
      keyway_proxy_settings:
        type: dict
        description: Additional keyway-proxy directives.
      keyway_library:
        type: bool
        description: Load the built-in functions on every shard.
      keyway_proxy_open:
        type: bool
        description: Allow an empty keyway_requirepass, which gives every client full access.
      keyway_proxy_client_certificates:
        type: bool
        description: Require applications to present a client certificate. Applies only if keyway_tls is set.
