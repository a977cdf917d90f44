"""A sample configuration in the original format."""

from __future__ import annotations

ARCHITECTURE = """\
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
interface: ens192
addPeersAsBackends: true
loadBalancers:
- name: Kubernetes Control Plane
  type: tcp
  port: 6443
  bindToVip: true
  backendPort: 6444
- name: Every Machine's Shop
  type: tcp
  port: 80
  bindToVip: false
  backends:
  - port: 8080
    address: 192.168.0.81
  - port: 8080
    address: 192.168.0.82
"""
