# Installs the components in keyway_common_install from keyway_archive, whose name identifies the version.
- name: Find the components that the archive would change
  ansible.builtin.shell: |
    die() { echo "$*" >&2; exit 1; }
    wanted={{ keyway_archive | basename | quote }}
    if dpkg-query -S /usr/bin/keyway-cli >/dev/null 2>&1; then
      die "Keyway is installed from packages, which the archive would overwrite. Unset 'keyway_archive' for this host."
    elif rpm -q keyway-cli >/dev/null 2>&1; then
      die "Keyway is installed from RPMs, which the playbooks cannot manage. Remove the RPMs first."
    fi
    for component in {{ keyway_common_install | join(' ') }}; do
      installed=$(cat /usr/lib/keyway/$component.archive 2>/dev/null)
      [ "$installed" != "$wanted" ] || continue
    {% if not keyway_upgrades | default(false) %}
      [ -z "$installed" ] ||
        die "$component is installed from $installed, but 'keyway_archive' is $wanted. To change the installed version, run rolling_upgrade.yml."
    {% endif %}
      echo $component
    done
  register: keyway_common_outdated
  changed_when: false
  check_mode: false

- name: Install from the archive
  when: keyway_common_outdated.stdout | length > 0
  block:
    - name: Upload the archive
      ansible.builtin.copy:
        src: "{{ keyway_archive }}"
        dest: /var/cache/keyway/
        mode: "0644"

    - name: Install the components
      ansible.builtin.script:
        cmd: install_archive.py /var/cache/keyway/{{ keyway_archive | basename | quote }} {{ keyway_common_outdated.stdout_lines | join(' ') }}
      changed_when: true
