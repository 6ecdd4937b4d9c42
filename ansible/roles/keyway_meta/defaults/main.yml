# Installs and configures a metadata node.

# Node ID, 1 or greater. It must be unique and must never be reused.
keyway_meta_id: ""

# Additional keyway-meta directives, as a mapping of names to values. See `man keyway-meta`.
keyway_meta_settings: {}
