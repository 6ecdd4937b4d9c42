argument_specs:
  main:
    short_description: Install and configure a metadata node
    options:
      keyway_meta_id:
        type: int
        description: Node ID. Must be unique and must never be reused.
        required: true
      keyway_meta_settings:
        type: dict
        description: Additional keyway-meta directives.
