galaxy_info:
  role_name: kubevip
  author: the kubevip authors
  description: Installs, configures and upgrades kubevip, one node at a time
  license: MIT
  min_ansible_version: "2.14"
  platforms:
    - name: Debian
    - name: Ubuntu
    - name: EL
