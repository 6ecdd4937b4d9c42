# Installs the metadata service and the proxies in front of an existing Redis Cluster:
#   ansible-playbook attach.yml -e nodes=10.0.0.21:6379,10.0.0.22:6379
# Set keyway_cluster_username and keyway_cluster_password to a Redis user with administrative permissions. The playbook installs
# nothing on the Redis nodes, so load the Keyway module there first. The metadata service takes over failover.
# See docs/deploy/ansible.md.
- name: Set up the metadata service
  hosts: keyway_meta
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - role: keyway_meta
      tags: [keyway_meta]

- name: Attach the Redis Cluster
  hosts: keyway_meta[0]
  become: true
  gather_facts: false
  roles:
    - role: keyway_common
  tasks:
    - name: Check that 'nodes' is set
      ansible.builtin.assert:
        that: nodes | default('') | length > 0
        fail_msg: The variable 'nodes' is not set. Pass one or more Redis nodes, as in `-e nodes=10.0.0.21:6379,10.0.0.22:6379`.
        quiet: true

    - name: Check whether the cluster is already attached
      ansible.builtin.command: keyway-cli status --json --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      register: keyway_status
      changed_when: false
      failed_when: false
      check_mode: false

    - name: Attach the cluster to the metadata service
      when: (nodes | default('')).split(',')[0] | to_json not in keyway_status.stdout
      ansible.builtin.command: >-
        keyway-cli attach {{ (nodes | default("")).split(',') | join(' ') }}
        --username {{ keyway_cluster_username }} --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      changed_when: true

- name: Set up the proxies
  hosts: keyway_proxies
  become: true
  gather_facts: false
  roles:
    - role: keyway_proxy
      tags: [keyway_proxy]
    - role: keyway_address
      when: keyway_address | length > 0
      tags: [keyway_address]

- name: Set up keyway-cli, backups and Prometheus
  hosts: keyway_meta:keyway_proxies
  become: true
  gather_facts: false
  roles:
    - role: keyway_operations
      tags: [keyway_operations, keyway_configure]
