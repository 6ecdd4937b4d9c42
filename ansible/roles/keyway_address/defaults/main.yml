# The virtual address keyway_address, held by one of the proxies (keepalived). When that proxy or its machine dies, another one
# takes it. The machines must share a network segment; in a cloud use its load balancer instead.

# From 1 to 255; another one for each whole in the same segment.
keyway_address_router_id: 73

# Seconds between two signs of life of the holder. After three that are missing it counts as dead.
keyway_address_interval: 0.3
