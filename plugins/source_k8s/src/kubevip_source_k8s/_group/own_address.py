"""Keeps raft from moving to a virtual IP that the kubelet reports as its node's address.

Some kubelets report the lowest address of the machine, as on Talos. Raft would restart to listen at that address. The
restart releases the virtual IP, so raft could not listen there, and would stay down until the kubelet's next report.

Only the kernel's list of addresses decides. A pool or a Service's request proves nothing, because either may name a
node's real address.
"""

from __future__ import annotations

from kubevip import in_background
from kubevip_netfilter.devices import read_devices
from kubevip_source_k8s._objects.eligibility.subnets import IPVS_DEVICE


async def choose_address(reported: str, previous: str) -> str:
    """Return the address for raft: the one that the kubelet has `reported`, or the `previous` one, if there is one.

    :raises OSError: when the machine's addresses cannot be read.
    """
    if previous in ("", reported):
        return reported
    assigned, virtual = await in_background(_read_addresses)
    # The Node still shows a virtual IP for a while after the address has moved away, or kubevip has restarted.
    is_outdated = reported not in assigned and previous in assigned
    return previous if reported in virtual or is_outdated else reported


def _read_addresses() -> tuple[set[str], set[str]]:
    """Return this machine's addresses, and those of them that any kubevip has assigned, also for the control plane."""
    devices, addresses = read_devices()
    of_ipvs = {it.ifindex for it in devices if it.name == IPVS_DEVICE}
    assigned = [it for it in addresses if it.ifindex not in of_ipvs]
    return {str(it.address) for it in assigned}, {str(it.address) for it in assigned if it.is_marked}
