# Tests failover: promotes a replica in each shard, one shard at a time, then moves the virtual IP if there is one.
# The shard failovers are planned, so they delay writes briefly but cause no errors or data loss.
- name: Fail over every shard
  hosts: keyway_meta[0]
  become: true
  gather_facts: false
  roles:
    - role: keyway_common
  tasks:
    - name: Check cluster health
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    - name: Promote a replica in each shard
      ansible.builtin.command: keyway-cli failover {{ item.address }} --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      loop: "{{ (keyway_cluster_status.stdout | from_json).shards }}"
      loop_control:
        label: "{{ item.address }}"
      changed_when: true

    - name: Check cluster health after the failovers
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

# Moving the virtual IP breaks the connections that use it. Clients must reconnect.
- name: Fail over the virtual IP
  hosts: keyway_proxies
  become: true
  gather_facts: false
  roles:
    - role: keyway_common
  tasks:
    - name: Move the virtual IP to another proxy
      when: keyway_address | length > 0 and groups['keyway_proxies'] | length > 1
      block:
        - name: Find the host that has the virtual IP
          ansible.builtin.command: ip -oneline address show to {{ keyway_address }}
          register: keyway_held
          changed_when: false
          check_mode: false

        - name: Restart keepalived to release the virtual IP
          ansible.builtin.systemd:
            name: keepalived
            state: restarted
          when: keyway_held.stdout | length > 0

        - name: Wait for the virtual IP to accept connections
          ansible.builtin.wait_for:
            host: "{{ keyway_address }}"
            port: "{{ keyway_proxy_port }}"
            timeout: 5
