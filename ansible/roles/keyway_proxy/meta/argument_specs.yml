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
