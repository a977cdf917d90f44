# Paths are on the machine that runs Ansible. Relative ones begin in the directory in which it was started.

# The .deb or .rpm for the node's architecture, from a release or from `make packages`.
kubevip_package: ""

# The configuration, a Jinja template.
kubevip_config: config.yaml

# The group that may read the configuration, for a daemon that runs without root.
kubevip_config_group: root

# The directory of `kubevip raft keys`. The role makes it, and adds missing members. "" for an election without such keys.
kubevip_keys: keys

# This host's name among the members of the election.
kubevip_node: "{{ inventory_hostname }}"

# Whether a running node is restarted after a change or a failed reload. Set it for nodes that cannot upgrade without downtime.
kubevip_restart: false

# How long a node may take to join its group.
kubevip_ready_seconds: 120
