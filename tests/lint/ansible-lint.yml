# Debian 12 has ansible-core 2.14.
supported_ansible_also: ["2.14"]
skip_list:
  # The collection is not on Galaxy. It has Keyway's changelog, and no license or public repository yet.
  - galaxy[no-changelog]
  - galaxy[no-license]
  - galaxy[no-repository]
  # This rule would join the pieces of longer templates.
  - jinja[spacing]
