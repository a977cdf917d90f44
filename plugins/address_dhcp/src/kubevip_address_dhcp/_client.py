"""A DHCP client that gets the lease of one virtual IP, and keeps renewing it. It never assigns the address.

Every renewal is sent as the broadcast REQUEST of a rebooted client (RFC 2131 3.2). Unlike an ordinary renewal, its
reply also reaches a node that does not hold the address. A lease lasts until it expires or is refused, even if the
server does not answer. Only a NAK from the lease's own server counts, because any server with another address range
answers such a request with a NAK (4.3.2).
"""

from __future__ import annotations

import logging
import time
from contextlib import suppress
from typing import TYPE_CHECKING

from anyio import current_time, move_on_at, sleep_until
from attrs import evolve

from kubevip import Backoff
from kubevip.status import ProblemDetail
from kubevip_address_dhcp._lease import Lease
from kubevip_address_dhcp._messages import Kind, Request

if TYPE_CHECKING:
    from collections.abc import Callable
    from ipaddress import IPv4Address
    from random import Random

    from kubevip_address_dhcp._lease import Identity
    from kubevip_address_dhcp._messages import Reply
    from kubevip_address_dhcp._network import Network

log = logging.getLogger("kubevip.dhcp")

#: A server pings an address for up to 3 s before it offers it.
ANSWER_SECONDS = 4.0
#: The pauses between attempts; with the wait for an answer they reach the 64 s of RFC 2131 4.1.
FIRST_PAUSE_SECONDS = 1.0
MAX_PAUSE_SECONDS = 60.0


def wall_clock() -> float:
    """Return the seconds since 1970."""
    return time.time()  # noqa: TID251 -- the end of a lease is stored, and read after a restart or on another node


class Client:
    """The client of one virtual IP. `lease` is the current one; `problem` says why the last attempt failed.

    :param name: names the virtual IP in the log and in problems.
    :param known: a stored lease. It is used at once if it belongs to this identity and has not expired.
    :param requested: the address to ask for when there is no lease.
    """

    def __init__(
        self, name: str, identity: Identity, *, known: Lease | None = None, requested: IPv4Address | None = None
    ) -> None:
        self.name = name
        self.identity = identity
        self.problem = ""
        if known is not None and known.hardware_address != identity.hardware_address:
            known = None
        self.lease = known if known is not None and known.ends_at > wall_clock() else None
        self._requested = known.address if known is not None else requested
        self._client_id = (known or identity).client_id
        # The end of the lease, on the event loop's clock.
        self._ends_at = current_time() + (known.ends_at - wall_clock() if known is not None else 0.0)

    def describe_problem(self) -> ProblemDetail:
        """Return `problem` with its consequence, for the status."""
        lease = self.lease
        return ProblemDetail(
            kind="no-lease" if lease is None else "lease-not-renewed",
            objects=(self.name,),
            message=f"{self.name}: {self.problem}",
            consequence="It has no address."
            if lease is None
            else f"{lease.address} is removed when its lease expires.",
            remedy=f"Check that a DHCP server on that network has an address for {self.identity.hardware_address}.",
            is_urgent=lease is None,
        )

    async def find_lease(self, network: Network, address: IPv4Address, rng: Random) -> None:
        """Take over the lease of `address`, which another node may have under either kind of client identifier."""
        self._requested = address
        for client_id in dict.fromkeys((self._client_id, "")):
            request = Request(kind=Kind.REQUEST, identity=evolve(self.identity, client_id=client_id), address=address)
            with suppress(OSError):  # a server that does not know the client may be silent (RFC 2131 4.3.2)
                asked_at = current_time()
                answer = await network.ask(request, rng.getrandbits(32), ANSWER_SECONDS)
                if answer.kind is Kind.ACK:
                    self._client_id = client_id
                    self._accept(answer, asked_at)
                    return

    async def run(self, network: Network, rng: Random, on_change: Callable[[], None]) -> None:
        """Keep a lease until cancelled, and never release it; call `on_change` when `lease` or `problem` may differ."""
        backoff = Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS)
        due_at = current_time()
        while True:
            with move_on_at(self._ends_at if self.lease is not None else None) as lease_time:
                await sleep_until(due_at)
                renewal_at = await self._attempt(network, rng.getrandbits(32))
                if renewal_at is not None:
                    backoff.reset()
                due_at = renewal_at or current_time() + backoff.next(rng.random())
            if lease_time.cancelled_caught:
                self._note_problem(f"the lease of {self._requested} has ended without a renewal")
                self.lease = None
                due_at = current_time()
            on_change()

    async def _attempt(self, network: Network, xid: int) -> float | None:
        """Ask once for a lease or a renewal; return when the next renewal is due, None after a failure."""
        asked_at = current_time()  # the lease counts from before the request (RFC 2131 4.4.1)
        identity = evolve(self.identity, client_id=self._client_id)
        request = Request(kind=Kind.REQUEST, identity=identity, address=self._requested)
        try:
            if self.lease is None:
                offer = await network.ask(evolve(request, kind=Kind.DISCOVER), xid, ANSWER_SECONDS)
                request = evolve(request, address=offer.address, server=offer.server)
            else:
                request = evolve(request, leased_by=self.lease.server)
            answer = await network.ask(request, xid, ANSWER_SECONDS)
        except TimeoutError:
            self._note_problem("no DHCP server answers")
            return None
        except OSError as error:
            self._note_problem(f"cannot ask on interface {self.identity.interface}: {error.strerror or error}")
            return None
        if answer.kind is Kind.NAK:
            self._note_problem(f"the DHCP server {answer.server} refuses {request.address}")
            self.lease = None
            self._requested = None
            return None
        self._accept(answer, asked_at)
        return asked_at + answer.renewal_seconds

    def _accept(self, answer: Reply, asked_at: float) -> None:
        """Store the lease that an ACK grants. `asked_at` is when the request was sent."""
        if self.lease is None or self.problem:
            log.info("%s: leased %s from %s for %d s", self.name, answer.address, answer.server, answer.lease_seconds)
        self._requested = answer.address
        self._ends_at = asked_at + answer.lease_seconds
        self.problem = ""
        self.lease = Lease(
            address=answer.address,
            ends_at=wall_clock() + self._ends_at - current_time(),
            hardware_address=answer.hardware_address,
            server=answer.server,
            via=answer.via,
            client_id=self._client_id,
        )

    def _note_problem(self, problem: str) -> None:
        if problem != self.problem:
            log.warning("%s: %s", self.name, problem)
        self.problem = problem
