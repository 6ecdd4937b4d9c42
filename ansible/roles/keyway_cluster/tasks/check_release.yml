# Stops an upgrade that would skip a release. Only consecutive minor releases can run together.
- name: Read the versions of the running programs and of keyway-cli
  ansible.builtin.shell: |
    set -e
    keyway-cli --version
    for unit in keyway-meta keyway-proxy; do
      pid=$(systemctl show --value --property MainPID "$unit")
      [ "$pid" = 0 ] || "/proc/$pid/exe" --version
    done
  register: keyway_cluster_versions
  changed_when: false
  check_mode: false

- name: Check that the host runs Keyway 0.2 or later
  ansible.builtin.assert:
    that: keyway_cluster_versions.stdout is not search(' 0[.]1[.]')
    fail_msg: >-
      This host has Keyway 0.1 ({{ keyway_cluster_versions.stdout_lines | join(', ') }}), which cannot run together with the
      new version. Nothing was upgraded. Upgrade to 0.2 first, with the playbooks of that release.
    quiet: true
