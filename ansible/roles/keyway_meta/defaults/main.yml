# A node of the metadata service.

# Its number, another one on each machine, never used again.
keyway_meta_id: ""

# Further directives of keyway-meta: name and value. See `man keyway-meta`.
keyway_meta_settings: {}
