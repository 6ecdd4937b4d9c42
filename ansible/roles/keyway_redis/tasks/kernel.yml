- name: Enable memory overcommit after a reboot
  ansible.builtin.copy:
    content: |
      # Written by Ansible, role keyway_redis.
      vm.overcommit_memory = 1
    dest: /etc/sysctl.d/60-keyway-redis.conf
    mode: "0644"

- name: Enable memory overcommit now
  ansible.builtin.shell: |
    set -e
    setting=/proc/sys/vm/overcommit_memory
    if grep -qx 1 $setting; then exit; fi
    if [ ! -w $setting ]; then echo read-only; exit; fi
    echo 1 >$setting
    echo enabled
  register: keyway_redis_kernel
  changed_when: keyway_redis_kernel.stdout == 'enabled'

- name: Warn if the kernel setting is read-only
  ansible.builtin.debug:
    msg: >-
      Cannot set vm.overcommit_memory, probably because this host is a container. Snapshots and replication can fail when
      memory is low. Set it to 1 on the container's host.
  when: keyway_redis_kernel.stdout | default('') == 'read-only'
