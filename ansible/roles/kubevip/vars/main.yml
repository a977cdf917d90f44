kubevip_package_path: "{{ [lookup('ansible.builtin.env', 'PWD'), kubevip_package | expanduser] | path_join }}"
kubevip_config_path: "{{ [lookup('ansible.builtin.env', 'PWD'), kubevip_config | expanduser] | path_join }}"
kubevip_keys_path: "{{ [lookup('ansible.builtin.env', 'PWD'), kubevip_keys | expanduser] | path_join }}"
kubevip_copied_package: /var/cache/kubevip.deb
