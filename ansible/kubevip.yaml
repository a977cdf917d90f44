# ansible-playbook -i n1,n2,n3 -u root ansible/kubevip.yaml -e kubevip_package=$(ls dist/kubevip_*.deb)
# Add --become for a user other than root. docs/how-to/install/bare-metal.md has the variables.
- name: Run kubevip
  hosts: all
  gather_facts: false
  roles:
    - kubevip
