"""A configuration for each agent and each observer of the repository."""

from tests.support.certificates import make_keys

from kubevip.testing import free_port
from kubevip_lab._network.network import DEVICE

VIP = "10.77.0.100"

#: The keys of each provider; `cluster` has those that name an API server.
AGENTS = {
    "acme": lambda cluster, folder: {"names": ["a.example"], "acceptTerms": True, "directory": "https://127.0.0.1:1/"},
    "cloud-provider": lambda cluster, folder: cluster,
    "dhcp": lambda cluster, folder: {**cluster, "interface": DEVICE},
    "egress": lambda cluster, folder: {"rules": [{"address": VIP, "sources": ["10.244.0.5"]}]},
    "k8s-group": lambda cluster, folder: {**cluster, "file": str(folder / "group.json")},
    "port-filter": lambda cluster, folder: {"open": {VIP: ["tcp/80"]}},
    "starboard": lambda cluster, folder: {**cluster, "ranges": [f"{VIP}/32"]},
}
OBSERVERS = {
    "cluster": lambda folder: {"port": free_port(), "pki": str(make_keys(folder / "keys", ["n1"]) / "n1")},
    "exec": lambda folder: {"command": ["true"]},
    "history": lambda folder: {},
    "metrics": lambda folder: {"listen": f"127.0.0.1:{free_port()}", "kubeVipNames": True},
    "web": lambda folder: {"listen": f"127.0.0.1:{free_port()}"},
    "webhook": lambda folder: {"url": f"http://127.0.0.1:{free_port()}/"},
}
