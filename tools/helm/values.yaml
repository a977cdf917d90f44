# Most values correspond to an option of `kubevip manifest daemonset`.

image:
  # The repository of kubevip's container image. No public registry has the image. Either import the image on every
  # node under the default name, or push the image to your own registry and name that repository here.
  repository: "@REPOSITORY@"
  # The tag of the image. If the tag is empty, the chart uses its own version.
  tag: ""
  # The imagePullPolicy of the Pods. If the value is empty, the policy is IfNotPresent, or Always for the tag `latest`.
  pullPolicy: ""
# The Secrets with the credentials for your registry, as in a Pod's spec.
#   imagePullSecrets: [{name: my-registry}]
imagePullSecrets: []

# The address pools from which Services get their addresses, by namespace. The pool `global` serves every namespace that
# has no pool of its own. Write a pool as networks or as ranges (FIRST-LAST), with commas between them. After `--set`,
# write each comma as `\,`. If `global` is written as networks, all other pools must be written as networks, too.
#   pools: {global: 192.168.0.96/27, shop: "192.168.0.200/29,2001:db8::/120"}
pools: {}
# Give Services addresses from the pools in your own ConfigMap. The ConfigMap must be named `kubevip` or `plndr`, and
# must be in the namespace of the Helm release.
existingPools: false
# Read address pools, advertisements and BGP peers from MetalLB's objects. Set true if the objects are in the namespace
# metallb-system; otherwise set the name of their namespace. You cannot combine this value with `bgp`.
metallb: false
# Accept only a Service's own ports at the Service's address. With false, the node's own servers, such as sshd, also
# answer at that address. With `metallb`, only `config.sources.k8s.onlyServicePorts: false` opens the other ports.
onlyServicePorts: true
# If no other node can hold an address, use a node that is labelled as excluded from load balancers. A kubeadm cluster
# without worker nodes needs this value. You cannot combine this value with `vip` or `bgp`.
lastResort: false
# With true, kubevip spreads the addresses of Services over the nodes. With false, one node holds all addresses. With
# auto, kubevip spreads the addresses only if `metallb` is set. You cannot combine true with `vip` or `bgp`.
spread: auto

# A virtual IP for the Kubernetes API servers. With this value, the Pods run only on the control plane nodes. They elect
# the holder of the virtual IP by a Lease; with `bgp`, every healthy node announces the virtual IP instead. These Pods
# also serve Services if you set `pools`, `existingPools` or `metallb`. To serve Services from all nodes, install the
# chart a second time without `vip`.
vip: ""
# The tool that installed the cluster: kubeadm, k3s, rke2, k0s or talos. This value matters only with `vip`, because it
# determines how kubevip checks the health of the API server.
installer: kubeadm

# The network interface to which the nodes assign the addresses. With auto, a node uses the interface whose subnet
# contains the address.
interface: auto

# Announce the addresses by BGP instead of ARP. The value takes the keys of `announcers.bgp` in kubevip's configuration.
# The additional key `secret` names a Secret that contains the BGP password under the key `password`.
#   bgp: {asn: 65001, peers: [{address: 192.168.0.1, asn: 65000}]}
bgp: {}

# Move the addresses in a cloud, instead of announcing them by ARP. `provider` is hetzner, aws, or probe for a managed
# load balancer. `secret` names a Secret: for hetzner with the API token under the key `token`, and for aws with a
# credentials file under the key `credentials`. Without `secret`, aws uses the role of the instance. aws also needs
# `region`. You cannot combine this value with `bgp`.
#   cloud: {provider: hetzner, secret: hcloud}
cloud: {}

# Serve Prometheus metrics on every node, without authentication, and annotate the Pods for scraping. The port is 2114,
# or 2112 if you set `vip`.
metrics: false

# The resource requests and limits of kubevip's container. This value replaces the default, which requests 128Mi of
# memory and 250m of CPU (50m with `vip`). With `bgp` or `metallb`, the default requests 192Mi and 250m.
resources: {}
# The labels of the nodes on which kubevip runs. This value replaces the default, which selects all Linux nodes.
nodeSelector: {}
# The taints that kubevip's Pods tolerate. This value replaces the default, which tolerates all taints.
tolerations: []
# The affinity of the Pods. With `vip`, it selects among the control plane nodes.
affinity: {}
# Further labels of the Pods. They cannot replace the chart's own labels.
podLabels: {}
# Further annotations of the Pods.
podAnnotations: {}
# The securityContext of the Pods, such as supplementalGroups or appArmorProfile. The container keeps its own runAsUser,
# seccompProfile and seLinuxOptions. It runs as root, so do not set runAsNonRoot.
podSecurityContext: {}

# Further settings, in the format of kubevip's configuration file. The chart merges them into the configuration that it
# generates. A list in this value replaces the generated list instead of extending it. The timing of raft is
# `quick` unless you set another one here.
#   config: {elections: {raft: {timing: steady}}}
config: {}
