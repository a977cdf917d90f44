"""One VRRP router ID on one interface: keeps its socket open, sends advertisements, and validates received ones.

`_candidate.py` has one `Port` for each virtual router of a group of virtual IPs, and decides what to send. A `Site` is
the interface, source address and peers of the router on this machine, and a `Link` is its raw socket. A mismatch is a
peer's advertisement whose settings differ from this node's; the status shows it for a while.
"""

from __future__ import annotations

import errno
import logging
import math
from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING

from anyio import CancelScope, Lock, current_time, sleep
from attrs import evolve, field, frozen

from kubevip import Latest
from kubevip.errors import NotPermittedError
from kubevip.status import ProblemDetail
from kubevip_election_vrrp._network import forwarding
from kubevip_election_vrrp._protocol.advertisement import Malformed, decode, encode
from kubevip_election_vrrp._protocol.mismatch import find_mismatch, is_foreign
from kubevip_election_vrrp._site import NoSite, find_site, list_addresses, make_advertisement

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterator

    from kubevip import IPAddress, Machine, VirtualIP
    from kubevip_election_vrrp._config import RouterConfig, VrrpConfig
    from kubevip_election_vrrp._network.link import Link
    from kubevip_election_vrrp._password import Password
    from kubevip_election_vrrp._protocol.advertisement import Advertisement, Packet
    from kubevip_election_vrrp._protocol.mismatch import Mismatch
    from kubevip_election_vrrp._site import Site

logger = logging.getLogger("kubevip.vrrp")

_RETRY_SECONDS = 1.0
_MIN_LISTEN_SECONDS = 1.5  # a holder that sends by unicast asks for this node's MAC address only once a second
_READ_PAUSE_SECONDS = 0.002  # the pause after each read, so that a flood cannot monopolize the CPU
#: A mismatch stays in the status until both _SHOWN_INTERVALS and _SHOWN_SECONDS have passed without it. keepalived
#: delays its next advertisement whenever it drops one, so it may send nothing for seconds.
_SHOWN_INTERVALS = 4
_SHOWN_SECONDS = 20.0
#: After these errors the socket is still usable: the cause is a firewall or an unreachable peer. The address probes
#: prevent a split brain meanwhile.
_TRANSIENT_ERRORS = (errno.EPERM, errno.EAGAIN, errno.ENOBUFS, errno.EHOSTUNREACH)


@frozen(kw_only=True)
class Network:
    """How the election reads this machine's interfaces and opens sockets. Tests replace it."""

    read_machine: Callable[[], Awaitable[Machine]]
    open_link: Callable[[Site], Link]
    wait_for_forwarding: Callable[[Site, Lock], Awaitable[None]] = forwarding.wait_for_forwarding
    asking: Lock = field(factory=Lock)


@frozen
class _RecentMismatch:
    """A mismatch with the advertisements of `source`, which the status shows until a time."""

    problem: ProblemDetail
    source: IPAddress
    until: float


class Port:
    """One virtual router on this machine.

    `site` is None while there is no socket. `advertisement` is this node's own, with priority 0. `ignored` counts the
    ignored packets by reason.
    """

    def __init__(self, router: RouterConfig, config: VrrpConfig, password: Password, network: Network) -> None:
        self.site: Site | None = None
        self.advertisement = make_advertisement(router, config, (), password.saved)
        self._peer_omits_mark = False  # see `_password.py`
        self._password = password
        self.ignored = Counter[str]()
        self.listens_until = -math.inf
        """Until this time the switch port may still block, because the link has just returned."""
        self._router = router
        self._config = config
        self._network = network
        self._link: Link | None = None
        self._machine: Machine | None = None
        self._vips: Collection[VirtualIP] = ()
        self._link_scope = CancelScope()
        self._is_up = Latest(True)
        self._forwarding_scope = CancelScope()
        self._problem = ""
        self._is_blocked_by_firewall = False
        self._mismatches: dict[str, _RecentMismatch] = {}  # by the configuration key that differs
        self.logs_problems = True  # `doctor` prints them itself

    async def open(self) -> None:
        """Try to open the socket; `problems` reports a failure.

        :raises NotPermittedError: without CAP_NET_RAW.
        """
        self._machine = await self._network.read_machine()
        try:
            site = find_site(self._router, self._config, self._vips, self._machine)
            self._link = self._network.open_link(site)
        except PermissionError as error:
            raise NotPermittedError(
                "election vrrp needs CAP_NET_RAW: run as root, or grant it (systemd: AmbientCapabilities=CAP_NET_RAW)"
            ) from error
        except NoSite as error:
            self._set_problem(str(error))
        except OSError as error:
            self._set_problem(self._explain(error))
        else:
            self.site = site
            self._list_addresses()

    async def run(self, step: Callable[[], None]) -> None:
        """Call `step` whenever packets arrive, and reopen a broken socket, until cancelled."""
        while True:
            with CancelScope() as self._link_scope:
                while self.site is not None and self._link is not None:
                    await self._link.wait()
                    step()
                    await sleep(_READ_PAUSE_SECONDS)
            self.close()
            await sleep(_RETRY_SECONDS)
            await self.open()

    async def shorten_delays(self) -> None:
        """Whenever the link returns, end `startupDelay` soon after the switch port forwards, until cancelled."""
        while True:
            await self._is_up.wait_until(
                lambda is_up: is_up and current_time() < self.listens_until - self._quiet_seconds
            )
            with CancelScope(deadline=self.listens_until) as self._forwarding_scope, suppress(OSError):
                if self.site is not None:
                    await self._network.wait_for_forwarding(self.site, self._network.asking)
                if self.site is not None and not self._forwarding_scope.cancel_called:
                    self.listens_until = min(self.listens_until, current_time() + self._quiet_seconds)
            await sleep(_RETRY_SECONDS)

    @property
    def _quiet_seconds(self) -> float:
        """How long a holder needs to be heard on a port that forwards."""
        return max(3 * self._config.interval_seconds, _MIN_LISTEN_SECONDS)

    def close(self) -> None:
        """Close the socket."""
        if self._link is not None:
            self._link.close()
        self.site = None
        self._link = None

    def set_vips(self, vips: Collection[VirtualIP]) -> None:
        """Record the group's virtual IPs."""
        self._vips = vips
        before = self.advertisement
        if self.site is None:
            return
        self._list_addresses()
        if any(len(it) != len(self.site.source.packed) for it in self.advertisement.addresses):
            self.advertisement = before
            self._drop_link(f"router {self._router.id}: the addresses are of another IP version now")
        elif self.advertisement != before:
            logger.warning(
                "router %d lists other addresses now: keepalived will ignore these advertisements until it has the "
                "same list",
                self._router.id,
            )

    def is_up(self) -> bool:
        """Return whether advertisements can be sent and heard now. If not, `startupDelay` begins again."""
        is_up = self._has_link()
        if self._config.startup_delay:
            # A backup that hears nothing looks only every three intervals, and would miss a short loss of the link.
            is_up &= self._link is not None and not self._link.take_bounce()
            if not is_up:
                self.listens_until = current_time() + self._config.listen_seconds
                self._forwarding_scope.cancel()  # earlier frames prove nothing
        if is_up != self._is_up.value:
            self._is_up.set(is_up)
        return is_up

    def _has_link(self) -> bool:
        if self.site is None or self._link is None:
            return False
        try:
            has_carrier = self._link.has_carrier()
        except OSError as error:
            self._drop_link(self._explain(error))
            return False
        if not has_carrier:
            self._set_problem(f"router {self._router.id}: {self.site.device} has no link")
        elif not self._is_blocked_by_firewall:
            self._set_problem("")
        return has_carrier

    def make_packets(
        self, priority: int, interval_seconds: float, *, is_silenced: bool = False, is_planned: bool = False
    ) -> list[Packet]:
        """Return an advertisement for each destination; none while there is no socket."""
        if self.site is None:
            return []
        advertisement = evolve(
            self.advertisement,
            priority=priority,
            interval_seconds=interval_seconds,
            is_silenced=is_silenced,
            is_planned=is_planned,
        )
        return [encode(advertisement, self.site.source, destination) for destination in self.site.destinations]

    def send(
        self, priority: int, interval_seconds: float, *, is_silenced: bool = False, is_planned: bool = False
    ) -> bool:
        """Send an advertisement; return False if the socket is broken."""
        errors: list[OSError] = []
        packets = self.make_packets(priority, interval_seconds, is_silenced=is_silenced, is_planned=is_planned)
        for packet in packets:
            try:
                assert self._link is not None  # there is a site
                self._link.send(packet)
            except OSError as error:
                errors.append(error)
        self._is_blocked_by_firewall = any(it.errno == errno.EPERM for it in errors)
        if self._is_blocked_by_firewall:
            self._set_problem(
                f"router {self._router.id}: this machine's firewall drops advertisements; let protocol 112 out"
            )
        elif errors and sum(it.errno not in _TRANSIENT_ERRORS for it in errors) == len(packets):
            self._drop_link(self._explain(errors[0]))
        return self.site is not None

    def receive(self) -> Iterator[tuple[IPAddress, Advertisement]]:
        """Yield the source and the advertisement of each received packet that is valid for this router."""
        if self._link is None or self.site is None:
            return
        for packet in self._link.receive():
            try:
                advertisement = decode(packet, self.advertisement.checksum)
            except Malformed as error:
                if not self.ignored[str(error)]:
                    logger.warning("router %d ignores packets from %s: %s", self._router.id, packet.source, error)
                self.ignored[str(error)] += 1
                continue
            if is_foreign(advertisement, self.advertisement):
                self.ignored["other router"] += 1
                continue
            advertisement = self._follow_spelling(advertisement)
            mismatch = find_mismatch(packet, advertisement, self.advertisement, self.site.peers)
            if mismatch is None:
                self._mismatches = {key: it for key, it in self._mismatches.items() if it.source != packet.source}
            else:
                self._show_mismatch(mismatch, packet.source, advertisement.interval_seconds)
                if not mismatch.is_obeyed:
                    self.ignored[mismatch.key] += 1
                    continue
            self.listens_until = -math.inf  # the switch port forwards
            self._forwarding_scope.cancel()
            yield packet.source, advertisement

    @property
    def hears_mismatch(self) -> bool:
        """Whether a machine recently sent mismatching advertisements, and so may hold the addresses too."""
        return any(current_time() < it.until for it in self._mismatches.values())

    def problems(self) -> list[ProblemDetail]:
        """Return the current problems."""
        found = [it.problem for it in self._mismatches.values() if current_time() < it.until]
        if self._problem:
            consequence = "the peers receive no advertisements from this node"
            remedy = "check the interface, its address and the firewall"
            found.insert(0, ProblemDetail("vrrp-unheard", (str(self._router.id),), self._problem, consequence, remedy))
        return found

    def _show_mismatch(self, mismatch: Mismatch, source: IPAddress, interval_seconds: float) -> None:
        problem = ProblemDetail(
            kind="vrrp-mismatch",
            objects=(str(self._router.id), mismatch.key),
            message=f"router {self._router.id}: {mismatch.explain(str(source))}",
            consequence="keepalived ignores such advertisements, and holds the addresses as well",
            remedy="use the same settings on both; if that is another cluster, choose another ID",
        )
        shown = self._mismatches.get(mismatch.key)
        if self.logs_problems and (shown is None or shown.until <= current_time()):
            logger.warning("%s; %s", problem.message, problem.consequence)
        until = current_time() + max(_SHOWN_INTERVALS * interval_seconds, _SHOWN_SECONDS)
        self._mismatches[mismatch.key] = _RecentMismatch(problem, source, until)

    def _follow_spelling(self, theirs: Advertisement) -> Advertisement:
        """Adopt a peer's spelling of the right password, and return its advertisement with this node's spelling."""
        if theirs.password == self.advertisement.password or not self._password.matches(theirs.password):
            return theirs
        self._peer_omits_mark = self._password.text.startswith(theirs.password)
        self.set_password(self._password)
        return evolve(theirs, password=self.advertisement.password)

    def set_password(self, password: Password) -> None:
        """Send and expect this password from now on."""
        self._password = password
        sent = password.text if self._peer_omits_mark else password.saved
        advertisement = make_advertisement(self._router, self._config, (), sent)
        self.advertisement = evolve(advertisement, addresses=self.advertisement.addresses)

    def _list_addresses(self) -> None:
        """Rebuild this node's advertisement with the addresses that it has to list now."""
        assert self._machine is not None  # it was read before the socket was opened
        listed = list_addresses(self._router, self._config, self._vips, self._machine)
        self.advertisement = make_advertisement(self._router, self._config, listed, self.advertisement.password)

    def _explain(self, error: OSError) -> str:
        return f"router {self._router.id} cannot send advertisements: {error.strerror or error}"

    def _drop_link(self, why: str) -> None:
        """Mark the socket as broken, so that `run` closes it and opens a new one."""
        self.site = None
        self._link_scope.cancel()
        self._set_problem(why)

    def _set_problem(self, problem: str) -> None:
        if self.logs_problems and problem and problem != self._problem:
            logger.warning("%s", problem)
        self._problem = problem
