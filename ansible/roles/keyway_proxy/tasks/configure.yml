# Only apply.py installs this temporary file, so writing it is not a change, and check mode needs it too.
- name: Prepare the configuration
  block:
    - name: Generate proxy.conf
      ansible.builtin.template:
        src: proxy.conf.j2
        dest: "{{ keyway_credentials_dir }}/keyway-proxy.conf"
        mode: "0600"
      changed_when: false
      check_mode: false
      diff: false
      no_log: true
  rescue:
    - name: Report the error that no_log hid
      ansible.builtin.fail:
        msg: "Cannot generate proxy.conf: {{ keyway_hidden_error }}"

- name: Apply the configuration
  ansible.builtin.include_role:
    name: keyway_common
    tasks_from: apply
    apply: { tags: [always] }
  vars:
    keyway_common_plan: "{{ keyway_proxy_plan }}"
