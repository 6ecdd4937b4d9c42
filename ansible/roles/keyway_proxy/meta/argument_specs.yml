argument_specs:
  main:
    short_description: A proxy, where applications connect
    options:
      keyway_proxy_bind:
        type: str
        description: Addresses to listen on
      keyway_proxy_settings:
        type: dict
        description: Further directives of keyway-proxy
      keyway_library:
        type: bool
        description: Whether the library of functions is loaded
      keyway_proxy_open:
        type: bool
        description: Whether keyway_requirepass may be empty, which lets everybody in
      keyway_proxy_client_certificates:
        type: bool
        description: With keyway_tls, whether applications must show a certificate
