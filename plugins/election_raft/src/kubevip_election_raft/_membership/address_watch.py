"""Restarts a member whose machine has got another address, as from DHCP.

The member's sockets and its goodbye are bound to its address. So it stops, the core opens it again, and its peers see
an ordinary restart, with all checks for old disks and copies.
"""

from __future__ import annotations

from collections.abc import Callable

from anyio import CapacityLimiter, sleep, to_thread

from kubevip import IPAddress, Machine
from kubevip.errors import Awaited, ElectionError
from kubevip_election_raft._membership.own_address import find_new_address

POLL_SECONDS = 1.0


class MovedError(Awaited, ElectionError):
    """The machine has another address than the one on which the member listens."""


async def watch_address(read_machine: Callable[[], Machine], near: IPAddress, own: IPAddress) -> None:
    """Wait until another address has replaced `own` on the network of `near`.

    :raises MovedError: then.
    """
    thread = CapacityLimiter(1)
    interface = await to_thread.run_sync(lambda: read_machine().device_of(own), limiter=thread)
    while True:
        await sleep(POLL_SECONDS)
        try:
            new = await to_thread.run_sync(find_new_address, read_machine, near, own, interface, limiter=thread)
        except OSError:  # out of descriptors, which must not end the member
            continue
        if new is not None:
            raise MovedError(f"this machine's address has changed from {own} to {new}; the member continues there")
