# Uses keepalived to assign the virtual IP keyway_address to one proxy host. If that proxy or its host fails, the
# address moves to another. The hosts must share a layer 2 network. In a cloud, use a load balancer instead.

# VRRP router ID, from 1 to 255. It must be unique on the network segment.
keyway_address_router_id: 73

# Seconds between VRRP advertisements. Another host takes over after three missed advertisements.
keyway_address_interval: 0.3
