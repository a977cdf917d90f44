"""Connects `second_holders.py`, which decides when this node yields an address, to the parts that carry that out."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip.errors import AddressInUse
from kubevip_announce_arp._address.second_holders import SecondHolders
from kubevip_netfilter.frames import show

if TYPE_CHECKING:
    from kubevip import IPAddress
    from kubevip_announce_arp._address.assigning.reconciler import AddressReconciler
    from kubevip_announce_arp._address.conflict_probe import ConflictProbe
    from kubevip_announce_arp._address.local_conflicts import LocalConflicts
    from kubevip_announce_arp._arp.segment import Segment
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_netfilter.frames import Claim


async def yield_to_second_holders(
    devices: Devices, reconciler: AddressReconciler, conflict_probe: ConflictProbe, local_conflicts: LocalConflicts
) -> None:
    """Look for second holders, and withdraw the addresses that this node has to yield, until cancelled."""

    def find_served(address: IPAddress) -> Segment | None:
        return conflict_probe.find_segment(address) if reconciler.serves(address) else None

    def give_up(claim: Claim) -> None:
        """Withdraw an address, and wait for it as for any address in use."""
        held = reconciler.find_held(claim.address)
        if held is None:
            return
        refusal = AddressInUse(
            f"virtual IP {held.vip.name}: {claim.address} is in use on the network of {held.place.device} by "
            f"{show(claim.hardware_address)}, a kubevip in another election; give all nodes the same settings of the "
            "election, or choose another virtual IP"
        )
        conflict_probe.record_loss(claim.address)
        conflict_probe.in_use.note(claim.address, held.tenure, refusal)
        local_conflicts.refuse(claim.address, refusal)

    second_holders = SecondHolders(
        is_own=devices.with_hardware_address, find_served=find_served, list_held=reconciler.list_held, give_up=give_up
    )
    conflict_probe.on_outside_claim = second_holders.note_claim
    conflict_probe.on_in_use = second_holders.note_in_use
    await second_holders.run()
