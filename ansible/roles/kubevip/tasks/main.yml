- name: Check the role's variables
  ansible.builtin.assert:
    that: kubevip_package_path is file and kubevip_format in ['.deb', '.rpm'] and kubevip_config_path is file
    fail_msg: >-
      kubevip_package ({{ kubevip_package_path }}) has to name a .deb or .rpm file,
      and kubevip_config ({{ kubevip_config_path }}) the configuration
    quiet: true

- name: Look for keys that the node has already
  ansible.builtin.stat:
    path: /etc/kubevip/pki/tls.key
    get_checksum: false
  register: kubevip_own_key

# Other hosts read this one's name from its facts: they cannot see its role defaults.
- name: Note the node's name
  ansible.builtin.set_fact:
    kubevip_member: "{{ kubevip_node }}"

# All hosts of the play are asked, so also those of other batches with `serial`.
- name: Ask which nodes are ready
  ansible.builtin.command: /usr/bin/kubevip status --ready
  delegate_to: "{{ item }}"
  loop: "{{ ansible_play_hosts_all }}"
  run_once: true
  register: kubevip_readiness
  changed_when: false
  failed_when: false
  ignore_unreachable: true
  check_mode: false

- name: Note the answers
  ansible.builtin.set_fact:
    kubevip_ready_hosts: >-
      {{ kubevip_readiness.results | selectattr('rc', 'defined') | selectattr('rc', 'eq', 0) | map(attribute='item') | list }}

# Each turn of the loop includes the tasks for one host alone, so the role needs no `serial`. Ansible does not keep the
# loop's order, so the unready have a task of their own: a file that has harmed them in an earlier run must reach no other.
- name: Set up the unready nodes, one after the other
  ansible.builtin.include_tasks: node.yml
  loop: "{{ ansible_play_batch }}"
  loop_control:
    loop_var: kubevip_turn
  when: kubevip_turn == inventory_hostname and inventory_hostname not in kubevip_ready_hosts

- name: Set up the ready nodes, one after the other
  ansible.builtin.include_tasks: node.yml
  loop: "{{ ansible_play_batch }}"
  loop_control:
    loop_var: kubevip_turn
  when: kubevip_turn == inventory_hostname and inventory_hostname in kubevip_ready_hosts

# A new group has a majority only when most members run. With `serial`, those of later batches do not run yet.
- name: Wait for the new nodes
  ansible.builtin.import_tasks: wait.yml
  when: kubevip_ready_hosts | length == 0 and not ansible_check_mode and ansible_play_hosts_all | last in ansible_play_batch
