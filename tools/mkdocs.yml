# The documentation site, which `./dev docs` builds. The hook derives the navigation from docs/README.md.
# It also adds the version from CMakeLists.txt to the name, and provides the status page's icon as logo.svg.
site_name: Keyway
docs_dir: ../docs
site_dir: ../build-docs
strict: true
use_directory_urls: false
hooks:
  - ../tests/tools/site_hooks.py
theme:
  name: material
  logo: logo.svg
  favicon: logo.svg
  palette:
    primary: white # The logo is blue.
  font: false # Web fonts need the network.
  features: [navigation.top, search.highlight]
extra:
  generator: false
extra_css:
  - site.css
markdown_extensions:
  - admonition
  - sane_lists
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
