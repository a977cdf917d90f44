"""Restarts a member whose machine has got another address, as from DHCP.

The member's sockets and its goodbye are bound to its address. So it stops, the core opens it again, and its peers see
an ordinary restart, with all checks for old disks and copies.
"""

from __future__ import annotations

from collections.abc import Callable

from anyio import CapacityLimiter, sleep

from kubevip import IPAddress, Machine, in_background
from kubevip.errors import Awaited, ElectionError
from kubevip_election_raft._membership.own_address import find_new_address, has_address

POLL_SECONDS = 1.0


class MovedError(Awaited, ElectionError):
    """The machine has another address than the one on which the member listens."""


async def watch_address(read_machine: Callable[[], Machine], near: IPAddress, own: IPAddress) -> None:
    """Wait until another address has replaced `own` on the network of `near`.

    :raises MovedError: then.
    """
    thread = CapacityLimiter(1)
    before = await in_background(read_machine, thread)
    while True:
        await sleep(POLL_SECONDS)
        if has_address(own):
            continue
        try:
            new = await in_background(lambda: find_new_address(before, read_machine(), near, own), thread)
        except OSError:  # out of descriptors, which must not end the member
            continue
        if new is not None:
            raise MovedError(f"this machine's address has changed from {own} to {new}; the member continues there")
