# Gives every shard another primary, one after the other, as a planned failover. Clients notice nothing; that it works is
# better learnt by day.
- name: Drill
  hosts: keyway_meta[0]
  become: true
  gather_facts: false
  roles:
    - role: keyway_common
  tasks:
    - name: Check the whole
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

    - name: Give each shard another primary
      ansible.builtin.command: keyway-cli failover {{ item.address }} --meta {{ keyway_meta_nodes }}
      environment: "{{ keyway_cli_environment }}"
      loop: "{{ (keyway_status.stdout | from_json).shards }}"
      loop_control:
        label: "{{ item.address }}"
      changed_when: true

    - name: Check the whole again
      ansible.builtin.include_role:
        name: keyway_cluster
        tasks_from: check

# Those clients do notice: their connections end, and they connect again.
- name: The virtual address
  hosts: keyway_proxies
  become: true
  gather_facts: false
  roles:
    - role: keyway_common
  tasks:
    - name: Have another proxy take it
      when: keyway_address | length > 0 and groups['keyway_proxies'] | length > 1
      block:
        - name: See who holds it
          ansible.builtin.command: ip -oneline address show to {{ keyway_address }}
          register: keyway_held
          changed_when: false
          check_mode: false

        - name: Let go of it
          ansible.builtin.systemd:
            name: keepalived
            state: restarted
          when: keyway_held.stdout | length > 0

        - name: Wait until it is served again
          ansible.builtin.wait_for:
            host: "{{ keyway_address }}"
            port: "{{ keyway_proxy_port }}"
            timeout: 5
