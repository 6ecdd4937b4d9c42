argument_specs:
  main:
    short_description: One address for all proxies, held by one that serves
    options:
      keyway_address_router_id:
        type: int
        description: Number of the virtual router, 1 to 255
      keyway_address_interval:
        type: float
        description: Seconds between two signs of life of the holder
