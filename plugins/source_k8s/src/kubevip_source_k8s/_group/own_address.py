"""Keeps raft from moving to a virtual IP that the kubelet reports as its node's address.

Some kubelets report the lowest address of the machine, as on Talos. Raft would restart to listen at that address. The
restart releases the virtual IP, so raft could not listen there, and would stay down until the kubelet's next report.

Only the kernel's list of addresses decides. A pool or a Service's request proves nothing, because either may name a
node's real address.
"""

from __future__ import annotations

from kubevip import in_background
from kubevip_netfilter.devices import read_devices


async def choose_address(reported: str, previous: str) -> str:
    """Return the address for raft: the one that the kubelet has `reported`, or the `previous` one, if there is one.

    :raises OSError: when the machine's addresses cannot be read.
    """
    if previous in ("", reported):
        return reported
    is_virtual = await in_background(_read_addresses)
    if reported in is_virtual:
        return previous if is_virtual[reported] else reported
    # The Node still shows a virtual IP for a while after the address has moved away, or kubevip has restarted.
    return previous if previous in is_virtual else reported


def _read_addresses() -> dict[str, bool]:
    """Return for each address of this machine whether a kubevip has assigned it, also that of the control plane."""
    _, addresses = read_devices()
    return {str(it.address): it.is_marked for it in addresses}
