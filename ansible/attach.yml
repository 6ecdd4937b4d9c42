# Adopts a Redis Cluster that runs already: installs the metadata service and the proxies, and leaves the Redis nodes as
# they are. ansible-playbook attach.yml -e nodes=10.0.0.21:6379,10.0.0.22:6379
# keyway_redis_user and keyway_redis_password are those by which one may administer the nodes.
- name: Metadata service
  hosts: keyway_meta
  become: true
  any_errors_fatal: true
  roles:
    - keyway_meta

- name: Adopt the cluster
  hosts: keyway_meta[0]
  become: true
  gather_facts: false
  roles:
    - role: keyway_common
  tasks:
    - name: Check which one
      ansible.builtin.assert:
        that: nodes | default('') | length > 0
        fail_msg: Name some of its nodes (-e nodes=10.0.0.21:6379,10.0.0.22:6379)
        quiet: true

    - name: See whether it is adopted already
      ansible.builtin.command: keyway-cli status --json --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      register: keyway_status
      changed_when: false
      failed_when: false
      check_mode: false

    - name: Tell the metadata service of it
      when: (nodes | default('')).split(',')[0] | to_json not in keyway_status.stdout
      ansible.builtin.command: >-
        keyway-cli attach {{ (nodes | default("")).split(',') | join(' ') }}
        --username {{ keyway_redis_user }} --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      changed_when: true

- name: Proxies
  hosts: keyway_proxies
  become: true
  roles:
    - keyway_proxy
    - role: keyway_address
      when: keyway_address | length > 0
