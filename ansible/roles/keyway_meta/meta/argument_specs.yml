argument_specs:
  main:
    short_description: A node of the metadata service
    options:
      keyway_meta_id:
        type: int
        description: Its number, never used again
        required: true
      keyway_meta_settings:
        type: dict
        description: Further directives of keyway-meta
