# Installs the components in keyway_common_install. Changing a version requires keyway_upgrades, which
# rolling_upgrade.yml sets for one host at a time. The restart is left to apply.yml.
- name: Install from the archive or from packages
  ansible.builtin.include_tasks:
    file: install_{{ 'archive' if keyway_archive else 'packages' }}.yml
    apply: { tags: [always] }
