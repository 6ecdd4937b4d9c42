# Upgrades the host's packages before a reboot. Keyway and the server stay as they are, because rolling_upgrade.yml must
# upgrade them in order. Unlike a hold, these temporary files cannot affect a later run of apt.
- name: Exclude Keyway and the server from the upgrade
  ansible.builtin.shell:
    chdir: "{{ keyway_credentials_dir }}"
    cmd: |
      set -e
      printf 'Package: keyway-* redis redis-* valkey-*\nPin: version *\nPin-Priority: -1\n\n' >apt-preferences
      [ ! -f /etc/apt/preferences ] || cat /etc/apt/preferences >>apt-preferences
      echo 'Dir::Etc::Preferences "{{ keyway_credentials_dir }}/apt-preferences";' >apt.conf
  changed_when: false

# A restart of keepalived, for example, would move the virtual IP while requests are in flight.
- name: Upgrade the packages without restarting services
  ansible.builtin.apt:
    update_cache: true
    upgrade: safe
    force_apt_get: true
    policy_rc_d: 101
  environment:
    APT_CONFIG: "{{ keyway_credentials_dir }}/apt.conf"
    NEEDRESTART_SUSPEND: "1"
