kubevip_package_path: "{{ [lookup('ansible.builtin.env', 'PWD'), kubevip_package | expanduser] | path_join }}"
kubevip_config_path: "{{ [lookup('ansible.builtin.env', 'PWD'), kubevip_config | expanduser] | path_join }}"
kubevip_keys_path: "{{ [lookup('ansible.builtin.env', 'PWD'), kubevip_keys | expanduser] | path_join }}"
kubevip_format: "{{ kubevip_package | splitext | last }}"
kubevip_copied_package: /var/cache/kubevip{{ kubevip_format }}

# For each format, a command that succeeds if the copied package is installed, and a command that installs it.
# The modules apt and dnf would keep an older build that has the same version, and would ask the repositories.
kubevip_commands:
  .deb:
    compare: >-
      dpkg-query --show --showformat '${Status}' kubevip | grep -q 'ok installed' &&
      dpkg-deb --info {{ kubevip_copied_package }} md5sums | cmp -s - "$(dpkg-query --control-path kubevip md5sums)"
    install: apt-get install --yes --reinstall --allow-downgrades -o DPkg::Lock::Timeout=300 {{ kubevip_copied_package }}
  .rpm:
    compare: rpm --query "$(rpm --query --package {{ kubevip_copied_package }})"
    install: rpm --upgrade --oldpackage {{ kubevip_copied_package }}
