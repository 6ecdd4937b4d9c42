dependencies:
  - role: keyway_common
