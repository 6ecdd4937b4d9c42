# Offers apt the server's packages. Uploaded files become a local repository, so that the same pin and checks apply.
- name: Check that the version is set
  ansible.builtin.assert:
    that: keyway_redis_version | string | length > 0
    fail_msg: Set 'keyway_redis_version', such as "8.8". Otherwise, apt could prefer Debian's server to the one that you named.
    quiet: true

- name: Upload the repository's key
  ansible.builtin.copy:
    src: "{{ keyway_redis_repository_key }}"
    dest: /etc/apt/keyrings/keyway-redis.asc
    mode: "0644"
  when: keyway_redis_repository_key | length > 0

- name: Create a local repository
  when: keyway_redis_packages | length > 0
  block:
    - name: Upload the server's packages
      ansible.builtin.copy:
        src: "{{ item }}"
        dest: /var/cache/keyway-redis/
        mode: "0644"
        directory_mode: "0755"
      loop: "{{ query('ansible.builtin.fileglob', keyway_redis_packages ~ '/*.deb') }}"

    - name: Index the packages
      ansible.builtin.shell: |
        set -e
        cd /var/cache/keyway-redis
        for file in *.deb; do
          dpkg-deb --field "$file"
          sum=$(sha256sum "$file")
          printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' "$file" "$(stat -c %s "$file")" "${sum%% *}"
        done >Packages
      changed_when: true

- name: Add the sources to apt
  ansible.builtin.copy:
    content: |
      # Written by Ansible, role keyway_redis.
      {% if keyway_redis_repository %}
      deb {{ '[signed-by=/etc/apt/keyrings/keyway-redis.asc] ' if keyway_redis_repository_key else '' }}{{ keyway_redis_repository }}
      {% endif %}
      {% if keyway_redis_packages %}
      deb [trusted=yes] file:/var/cache/keyway-redis ./
      {% endif %}
    dest: /etc/apt/sources.list.d/keyway-redis.list
    mode: "0644"
