"""The permissions that a Pod needs beyond kube-vip's role."""

from __future__ import annotations

from kubevip_lab._network.host import DEVICE
from kubevip_lab._subjects import api_server

ROUTED_API, ROUTED_WEB = "192.0.2.100", "192.0.2.101"
#: kube-proxy's rule for the Service, and a way from 127.0.0.1 to the API server, as if the node had its own.
NODE_RULES = f"""
table ip proxy {{ chain services {{ type nat hook prerouting priority -100; ip daddr {ROUTED_WEB} redirect; }}; }}
table ip apiserver {{
  chain there {{ type nat hook output priority -100; ip daddr 127.0.0.1 tcp dport 6443 dnat to {api_server.ADDRESS}; }}
  chain back {{ type nat hook postrouting priority 100; ip saddr 127.0.0.1 oifname {DEVICE} masquerade; }}
}}
"""
