argument_specs:
  main:
    short_description: Assign a virtual IP to a healthy proxy with keepalived
    options:
      keyway_address_router_id:
        type: int
        description: VRRP router ID, from 1 to 255. Must be unique on the network segment.
      keyway_address_interval:
        type: float
        description: Seconds between VRRP advertisements.
