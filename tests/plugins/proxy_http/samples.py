"""A sample configuration in the original format."""

from __future__ import annotations

#: As kube-vip's first documentation has it, with addresses of this test's machines.
ORIGINAL = """
localPeer: {id: server1, address: 192.168.0.70, port: 10000}
remotePeers:
- {id: server2, address: 192.168.0.71, port: 10000}
- {id: server3, address: 192.168.0.72, port: 10000}
vip: 192.168.0.75
gratuitousARP: true
singleNode: false
startAsLeader: false
interface: lo
loadBalancers:
- name: Kubernetes Control Plane
  type: http
  port: 6443
  bindToVip: true
  backends:
  - port: 6444
    address: https://192.168.0.70
"""
