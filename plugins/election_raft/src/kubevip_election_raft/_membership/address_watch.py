"""Restarts a member whose machine has got another address, as from DHCP.

The member's sockets and its goodbye are bound to its address. So it stops, the core opens it again, and its peers see
an ordinary restart, with all checks for old disks and copies.
"""

from __future__ import annotations

from collections.abc import Callable

from anyio import CapacityLimiter, sleep

from kubevip import IPAddress, Machine, in_background
from kubevip.errors import Awaited, ElectionError
from kubevip_election_raft._membership.own_address import (
    find_new_address,
    find_route_source,
    has_address,
    read_own_address,
)
from kubevip_netfilter.address_changes import AddressChanges

#: If all members move at once, the history dates the outage from the stop of the member, so it can be this much short.
POLL_SECONDS = 0.5


class MovedError(Awaited, ElectionError):
    """The machine has another address than the one on which the member listens."""


async def watch_address(
    read_machine: Callable[[], Machine], near: IPAddress, own: IPAddress, saved: str, has_leader: Callable[[], bool]
) -> None:
    """Wait until another address has replaced `own` on the network of `near`.

    :param saved: the member's address before this start. If `own` is another one, the member may have started before
        its DHCP lease arrived. It then repeats its choice for as long as it finds no leader. The only voter always
        finds one, so a member also chooses again when it reaches `near` from `saved` through a router.
    :raises MovedError: then.
    """
    thread = CapacityLimiter(1)
    before = await in_background(read_machine, thread)
    is_confirmed = str(own) == saved

    async def choose_address(changes: AddressChanges) -> IPAddress | None:
        if not has_address(own):
            return await in_background(lambda: find_new_address(before, read_machine(), near, own), thread)
        if not is_confirmed or (str(own) != saved and str(find_route_source(near)) == saved):
            return await in_background(lambda: read_own_address(read_machine(), near, saved), thread)
        if saved in ("", str(own)):  # otherwise a new route matters too
            await changes.wait()
        return own

    with AddressChanges() as changes:
        while True:
            await sleep(POLL_SECONDS)
            is_confirmed = is_confirmed or has_leader()
            try:
                new = await choose_address(changes)
            except OSError:  # out of descriptors, which must not end the member
                continue
            if new not in (None, own):
                raise MovedError(f"this machine's address has changed from {own} to {new}; the member continues there")
