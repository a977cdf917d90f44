# The machine that runs Ansible needs no kubevip: one node makes the keys of all that lack them. The CA's key is only in
# that node's memory, and only during these tasks.
- name: Make keys on this node
  vars:
    kubevip_hosts: "{{ ansible_play_batch | map('extract', hostvars) }}"
    kubevip_has_ca: "{{ (kubevip_keys_path ~ '/_ca') is directory }}"
    kubevip_lacking: >-
      {{ kubevip_hosts | rejectattr('kubevip_own_key.stat.exists') | map(attribute='kubevip_member')
         | map('regex_replace', '^', kubevip_keys_path ~ '/') | reject('directory') | map('basename') | list }}
    kubevip_making: "{{ ['add'] + kubevip_lacking if kubevip_has_ca else ['init', '--members', kubevip_lacking | join(',')] }}"
  block:
    - name: Refuse a second CA
      ansible.builtin.assert:
        that: kubevip_has_ca or kubevip_hosts | selectattr('kubevip_own_key.stat.exists') | list | length == 0
        fail_msg: Other members have keys, but their CA is not in {{ kubevip_keys_path }}/_ca. Name its folder with kubevip_keys.
        quiet: true

    - name: Refuse a new CA for a part of the group
      ansible.builtin.assert:
        that: kubevip_has_ca or (ansible_play_batch == ansible_play_hosts_all and ansible_limit | default('all') in groups)
        fail_msg: >-
          There is no CA in {{ kubevip_keys_path }}/_ca, and members that --limit or serial leaves out may have keys.
          Name the CA's folder with kubevip_keys. For a new group, run the role on all members at once.
        quiet: true

    - name: Copy the CA
      ansible.builtin.copy:
        src: "{{ kubevip_keys_path }}/_ca"
        dest: /run/kubevip-keys/
        mode: "0600"
        directory_mode: "0700"
      vars:
        ansible_remote_tmp: /dev/shm # the files pass through it; unlike /run, it is open to a user who is not root
      no_log: true
      when: kubevip_has_ca

    - name: Run kubevip raft keys
      ansible.builtin.command:
        argv: "{{ ['/usr/bin/kubevip', 'raft', 'keys'] + kubevip_making + ['--out', '/run/kubevip-keys'] }}"
      changed_when: true

    - name: List the files
      ansible.builtin.command: find /run/kubevip-keys -type f -printf '%P\n'
      register: kubevip_key_files
      changed_when: false

    - name: Make a private folder for them
      ansible.builtin.file:
        path: "{{ kubevip_keys_path }}"
        state: directory
        mode: "0700"
      delegate_to: localhost
      become: false

    - name: Fetch them
      ansible.builtin.fetch:
        src: /run/kubevip-keys/{{ item }}
        dest: "{{ kubevip_keys_path }}/{{ item }}"
        flat: true
      loop: "{{ kubevip_key_files.stdout_lines }}"
      no_log: true

    - name: Keep them private
      ansible.builtin.file:
        path: "{{ kubevip_keys_path }}"
        mode: go=
        recurse: true
      delegate_to: localhost
      become: false
  always:
    - name: Remove them from the node
      ansible.builtin.file:
        path: /run/kubevip-keys
        state: absent
