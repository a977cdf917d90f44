# kube-vip's own format, as of its first versions. This is the file of server1; on the others localPeer is their own.
#
#   kubevip run --config original.yaml --plugins raft,arp,tcp
localPeer:
  id: server1
  address: 192.168.0.70
  port: 10000
remotePeers:
- id: server2
  address: 192.168.0.71
  port: 10000
- id: server3
  address: 192.168.0.72
  port: 10000
vip: 192.168.0.75
gratuitousARP: true
singleNode: false
startAsLeader: false
# timing: quick   # fails over sooner than the default, steady; for physical machines on a quiet wired network
interface: ens192
addPeersAsBackends: true
loadBalancers:
- name: Kubernetes Control Plane
  type: tcp
  port: 6443
  bindToVip: true
  backendPort: 6444
- name: Shop on every machine
  type: tcp
  port: 80
  bindToVip: false
  backendPort: 8080
