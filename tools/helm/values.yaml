# Most values are options of `kubevip manifest daemonset`; the manual's page "Manifests" explains them.

image:
  repository: "@REPOSITORY@"
  # Default: the version of the chart.
  tag: ""
  # Default: IfNotPresent; Always for the tag latest.
  pullPolicy: ""
imagePullSecrets: []

# Addresses for the Services of each namespace, as networks or as ranges; `global` is for all other namespaces.
#   pools: {global: 192.168.0.96/27, shop: "192.168.0.200/29,2001:db8::/120"}
pools: {}
# Give addresses of the pools in the ConfigMap `kubevip` or `plndr` of this namespace.
existingPools: false
# Take pools, advertisements and peers from MetalLB's objects: true, or their namespace if it is not metallb-system.
metallb: false
# Close all other ports of a Service's address, such as sshd's. With `metallb` they are always closed.
onlyServicePorts: false
# Let nodes that are excluded from load balancers hold addresses, too; a cluster without workers needs that.
lastResort: false
# Spread the addresses over the nodes: true or false. auto: only with `metallb`.
spread: auto

# An address of the API servers. The Pods then run on the control plane, and serve Services only if a value above
# gives them pools. For Services on all nodes, install the chart a second time without `vip`.
vip: ""
# With `vip`: kubeadm, k3s, rke2, k0s or talos.
installer: kubeadm

# The network device of the addresses; auto: the one whose subnet has the address.
interface: auto

# Announce by BGP in the place of ARP. It is the section of the announcer `bgp`; `secret` names a Secret whose key
# `password` is the peers' password.
#   bgp: {asn: 65001, peers: [{address: 192.168.0.1, asn: 65000}]}
bgp: {}

# Serve metrics, with annotations for Prometheus.
metrics: false

# Each of these replaces the Pods' default.
resources: {}
nodeSelector: {}
tolerations: []

# Merged into the configuration file; a list replaces a list.
#   config: {elections: {raft: {timing: relaxed}}}
config: {}
