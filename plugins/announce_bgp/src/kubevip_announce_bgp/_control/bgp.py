"""The announcer "bgp": the plugin that attracts a virtual IP's traffic by advertising a route to BGP routers.

ExaBGP speaks BGP in a child process (the "worker"). The base class `RouteAnnouncer` sends the worker the routes. This
module manages the *peers*, which are the routers in the configuration:

1. `keep_sessions` resolves each peer's settings into a `Session` (addresses, next hops, password), and sends the
   sessions to the worker.
2. The worker reports which sessions are up, and `apply_status` records that.
3. `find_health` turns these reports into the health of each virtual IP. For example, with one of two routers down the
   address is degraded, and with both down it has failed. kubevip then prefers a healthier node for the address.

An *aggregate* is a route that covers more than one address, such as 192.0.2.0/24.
"""

from __future__ import annotations

import logging
import math
import time
from collections import Counter
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from anyio import Event, create_task_group, current_time, move_on_after, sleep
from attrs import define, evolve, field

from kubevip import Health, Level, in_background
from kubevip.errors import AnnounceError
from kubevip.status import ProblemDetail, problems_of
from kubevip_announce_bgp._advertisements import make_routes
from kubevip_announce_bgp._control.announcer import RouteAnnouncer
from kubevip_announce_bgp._control.next_hops import SecondNextHop, has_second_hop, keep_second_hop, read_interfaces
from kubevip_announce_bgp._control.peers import find_neighbour, make_session, read_password, try_to_listen
from kubevip_announce_bgp._control.process import WorkerProcess
from kubevip_announce_bgp._protocol.session import family_of, read_session, write_session
from kubevip_netfilter.bgp_options import read_communities

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterator, Mapping, Sequence

    from kubevip import Handover, Host, VirtualIP
    from kubevip_announce_bgp._config import BgpConfig, PeerConfig
    from kubevip_announce_bgp._control.announcer import Address
    from kubevip_announce_bgp._protocol.session import Session
    from kubevip_announce_bgp._protocol.table import Route

logger = logging.getLogger("kubevip.bgp")

#: How often to re-read password files, to check next hops, and to look up the route to routers whose session is down.
_POLL_SECONDS = 2.0

#: Sessions restart one at a time to add an address family. Each waits until the previous one has been up this long.
_RESTART_PAUSE_SECONDS = 10.0

#: The time within which all nodes notice that a router has closed their connections, or that its links are down.
_SETTLE_SECONDS = 1.0

#: A router that has not answered for this long counts as failed.
_CONNECT_SECONDS = 4.0

#: How long startup waits for the first BGP session, so that the node takes no address that it cannot announce.
_START_SECONDS = 20.0

#: After startup, the set of routes counts as complete when none was added for _QUIET_SECONDS. That is longer than an
#: anycast group waits for its checks. _LONGEST_START_SECONDS limits the wait.
_QUIET_SECONDS = 5.0
_LONGEST_START_SECONDS = 60.0


def _wall_clock() -> float:
    return time.time()  # noqa: TID251 -- shown to people, decides nothing


@define(eq=False)
class _Peer:
    """One peer of this node: its settings, its session or why it has none, and the worker's last report."""

    config: PeerConfig
    session: Session | None = None
    setup_error: str = ""
    """Why the settings could not be resolved into a session."""
    is_resolved: bool = False
    """Whether `session` was computed from the current `config`."""
    hop_settings: object = None
    """The values of `nextHops` and `families` from which `session` was computed."""
    second_hop: SecondNextHop = field(factory=SecondNextHop)
    former_name: str = ""
    """The peer's name before the last edit. Addresses get their edits slightly later, and may still use it."""
    report: Mapping[str, Any] = field(factory=dict[str, Any])  # Any: JSON
    was_up: bool = False
    logged_problem: str = ""
    since: float = field(factory=_wall_clock)
    """When the session last went up or down, in Unix time, for the status."""
    changed_at: float = field(factory=current_time)
    """The start of the connection timeout, on the event loop's clock."""

    @property
    def is_up(self) -> bool:
        return bool(self.report.get("is_up"))

    @property
    def families(self) -> list[str]:
        """The address families whose traffic the router can send to this node."""
        return [it for it in self.report.get("families", ()) if it != self.second_hop.lost_family]

    @property
    def is_overdue(self) -> bool:
        return current_time() > self.changed_at + _CONNECT_SECONDS

    @property
    def problem(self) -> str:
        """Why the session is down or degraded; "" if it has no problem."""
        if not self.is_up:
            return self.setup_error or self.report.get("problem") or (self._timeout_problem if self.is_overdue else "")
        if self.second_hop.lost_family:
            return f"the next hop of the {self.second_hop.lost_family} routes is gone; add an address, or set nextHops"
        if missing := [it for it in self.config.carried if it not in self.report["families"]]:
            if self.session is not None and missing[0] not in self.session.next_hops:
                return f"this node has no next hop for {missing[0]} routes; set nextHops"
            return f"the router accepts no {missing[0]} routes with this next hop; enable them there, or set families"
        if self.config.bfd is not None and not self.report["is_bfd_up"] and self.is_overdue:
            return self.report["problem"] or "BFD gets no answer; enable it on the router, or leave out bfd"
        return self.setup_error

    @property
    def _timeout_problem(self) -> str:
        if self.config.passive:
            return "the router has not connected; check its neighbor, the password and the firewall"
        return "the router does not answer; check the address, the password, multihop, ttlSecurity and the firewall"


class BgpAnnouncer(RouteAnnouncer):
    """Announces routes through ExaBGP."""

    def __init__(self, config: BgpConfig, host: Host) -> None:
        super().__init__(WorkerProcess("ExaBGP", "kubevip_announce_bgp._worker.launch", host))
        self.is_settled = Event()
        """Set when a session has come up, when all sessions have failed, or when ExaBGP has failed."""
        self._config = config
        self._host = host
        self.watchdog_seconds = config.watchdog
        self._peers = {name: _Peer(it) for name, it in config.peers_of(host.node_name).items()}
        self._reconfigured = Event()
        self._aggregates: dict[str, Counter[str]] = {}  # by prefix: how many addresses of each group use it
        self._health_inputs: object = None  # what the health of the addresses was last computed from
        self._is_starting = True  # the node may not know all its routes yet
        self._is_sending_state = False
        self._next_restart_at = -math.inf
        self._restarted_name = ""  # the last peer whose session restarted to add an address family

    def reconfigure(self, config: BgpConfig) -> bool:
        """Apply a changed configuration. Only the sessions that differ are restarted."""
        old = self._config
        self._config = config
        self.watchdog_seconds = config.watchdog
        before = self._peers
        wanted = config.peers_of(self._host.node_name)
        former_names = _find_renamed({name: it.config for name, it in before.items()}, wanted)
        self._peers = dict[str, _Peer]()
        for name, settings in wanted.items():
            former_name = former_names.get(name, "")
            if former_name:
                peer = before.get(former_name)
            elif name in former_names.values():  # the peer that had this name was renamed
                peer = None
            else:
                peer = before.get(name)
            peer = peer or _Peer(settings)
            if peer.session and (keys := _find_connection_edits(old, peer.config, config, settings)):
                self._host.note_interruption(keys, f"the BGP session with {name} is restarted")
            session = peer.session and peer.session._replace(name=name)
            self._peers[name] = evolve(peer, config=settings, session=session, is_resolved=False)
            self._peers[name].former_name = former_name
        self.send_settings()
        self._reconfigured.set()
        return True

    def change_options(self, vip: VirtualIP) -> bool:
        """Give an address its edited routes, which replace those that the routers have; see `SupportsOptions`."""
        address = self._addresses[str(vip.address)]
        try:
            routes = self.find_routes(vip)
        except AnnounceError:
            return False  # the core then restarts the address, which reports the error
        self.forget(address)
        address.vip = vip
        address.routes = routes
        if address.held is not None:
            self._send_routes(address.held, [address])
        self._health_changed.set()
        return True

    async def relieve(self) -> None:
        """Let routers with graceful restart keep the routes while this node stops; see `kubevip.abc.SupportsRelief`."""
        # A group with a rank (from an election) or with probes (VRRP) has a single holder. Such a group moves to
        # another node when this node stops, so its routes are withdrawn. So are those of a demoted anycast group,
        # which has a rank too. Only the other groups keep their routes.
        staying = [it.number for it in self._held_tenures.values() if not it.tenure.rank and not it.tenure.needs_probes]
        self._worker.send({"do": "retain", "tenures": staying})

    async def send_state(self) -> None:
        """Send a new worker its settings and all routes; it sends no End-of-RIB before it has them."""
        self._is_sending_state = True
        await super().send_state()
        self._is_sending_state = False
        self.send_settings()

    async def end_start(self) -> None:
        """Wait until the node knows all its routes. Routers with graceful restart keep the old ones until then."""
        with move_on_after(_LONGEST_START_SECONDS):
            await self.is_settled.wait()
            while any(it.config.graceful_restart for it in self._peers.values()):
                sent_before = self._route_messages_sent
                is_ready = not any(it.is_unready for it in problems_of(await self._host.status()))
                await sleep(_QUIET_SECONDS)
                if is_ready and sent_before == self._route_messages_sent:
                    break
        self._is_starting = False
        self.send_settings()

    async def adopt(self, handover: Handover) -> bool:
        """Also take over the BGP sessions of the previous version."""
        if is_adopted := await super().adopt(handover):
            state: Mapping[str, Any] = handover.state
            for name, (session, report, since) in state["peers"].items():
                peer = self._peers.get(name)
                if peer is not None:
                    peer.session = read_session(session)
                    peer.hop_settings = (peer.config.next_hops, peer.config.carried)
                    peer.report = report
                    peer.since = since
                    peer.was_up = peer.is_up
            self._worker.problem = ""
            self._review_peers()
        return is_adopted

    def describe_state(self) -> Mapping[str, object]:
        """Return the sessions, with their state."""
        peers = self._peers.items()
        return {"peers": {name: (write_session(it.session), it.report, it.since) for name, it in peers if it.session}}

    async def keep_sessions(self) -> None:
        """Follow the settings, the password files and this machine's addresses, until cancelled."""
        while True:
            self._reconfigured = Event()
            async with create_task_group() as tg:
                for peer in self._peers.values():
                    tg.start_soon(self._resolve_session, peer)
            self.send_settings()
            self._review_peers()
            with move_on_after(_POLL_SECONDS):
                await self._reconfigured.wait()
                continue
            # No edit came for a whole interval, so the addresses use the new peer names by now.
            for peer in self._peers.values():
                peer.former_name = ""

    def status(self) -> Mapping[str, object]:
        """Return the peers and their problems; see `kubevip.abc.SupportsStatus`."""
        problems = [_describe_problem(name, it) for name, it in self._peers.items() if it.problem]
        return {
            "peers": [self._describe_peer(name, it) for name, it in self._peers.items()],
            "problem_details": [it._asdict() for it in self._worker.describe_problems() or problems],
        }

    def find_routes(self, vip: VirtualIP) -> Sequence[Route]:
        """Return the routes to an address. An aggregate attracts all its addresses, so only one group may use it."""
        routes = make_routes(vip)
        aggregates = list(_find_aggregates(vip, routes))
        for prefix in aggregates:
            if other := next((it for it in self._aggregates.get(prefix, ()) if it != vip.group), None):
                raise AnnounceError(
                    f"virtual IP {vip.name}: group {other} announces the aggregate {prefix} already; put all its "
                    "addresses into one group"
                )
        for prefix in aggregates:
            self._aggregates.setdefault(prefix, Counter())[vip.group] += 1
        return routes

    def forget(self, address: Address) -> None:
        """Release the aggregates of an address."""
        for prefix in _find_aggregates(address.vip, address.routes):
            self._aggregates[prefix] -= Counter([address.vip.group])
            if not self._aggregates[prefix]:
                del self._aggregates[prefix]

    def find_health(self, address: Address) -> Health:
        """Return how many of the address's peers are up and take its family; a failure if none is."""
        family = family_of(address.text)
        peers = {name: peer for name, peer in self._peers.items() if _should_get_route(name, peer, family, address)}
        reached = sum(family in it.families for it in peers.values())
        # All nodes notice a router's failure at slightly different times. `settle_seconds` makes the core wait for
        # that, instead of moving the address to a node that has the same problem.
        restarts = [it.config.graceful_restart or 0 for it in peers.values() if it.report.get("is_restarting")]
        settle_seconds = max((_SETTLE_SECONDS, *restarts))
        if any(it.second_hop.lost_family == family for it in peers.values()):
            settle_seconds += _POLL_SECONDS  # a prefix expires on all nodes, and each notices that at its own poll
        if reached and reached == len(peers):
            return Health()
        if reached:
            return Health(shortfall=1 - reached / len(peers), settle_seconds=settle_seconds)

        reasons = "; ".join(f"{name}: {it.problem or 'connecting'}" for name, it in peers.items())
        why = self._worker.problem or reasons or f"this node has no peer for its {family} route"
        return Health(level=Level.FAILED, reason=f"no BGP session carries it ({why})", settle_seconds=settle_seconds)

    def send_settings(self) -> None:
        """Send the worker the sessions."""
        sessions = [it.session for it in self._peers.values() if it.session is not None]
        if any(it.minimum_ttl for it in sessions):
            self._worker.require_newest()
        order = {
            "do": "configure",
            "sessions": [*map(write_session, sessions)],
            "former_names": {name: it.former_name for name, it in self._peers.items() if it.former_name},
            "communities": [*read_communities(self._config.communities)],
            "watchdog_seconds": self.watchdog_seconds,
            "is_starting": self._is_starting or self._is_sending_state,
        }
        self._worker.send(order, is_awaited=False)

    def apply_status(self, status: Mapping[str, Any] | None) -> None:
        """Apply the worker's report of each session."""
        for name, peer in self._peers.items():
            peer.report = (status or {}).get(name) or (status or {}).get(peer.former_name, {})
        if status is None:
            self.is_settled.set()
        self._review_peers()

    async def clean_up(self) -> None:
        """Do nothing: the routers have dropped the routes with the connections."""

    async def _resolve_session(self, peer: _Peer) -> None:
        """Compute a peer's session, or the reason why it has none.

        A session that is up and was not edited follows only its next hops and its password file.
        """
        config = peer.config
        node = self._host.node_name
        try:
            if peer.is_resolved and peer.is_up and peer.session is not None:
                peer.session = await self._follow_next_hop(peer, peer.session)
                if config.password_file is not None:
                    peer.session = peer.session._replace(password=await in_background(partial(read_password, config)))
            else:
                address = config.address or await find_neighbour(config.interface)
                session = await in_background(
                    lambda: make_session(self._config, config, address, node, read_interfaces)
                )
                hop_settings = (config.next_hops, config.carried)
                old = peer.session if peer.hop_settings == hop_settings else None
                if old is not None and (peer.is_up or await in_background(partial(has_second_hop, config, old))):
                    session = keep_second_hop(config, old, session)
                else:
                    peer.second_hop = SecondNextHop()
                self._check_session(peer, session)
                peer.hop_settings = hop_settings
                peer.session = session
                peer.is_resolved = True
            peer.setup_error = ""
        except (AnnounceError, OSError) as error:
            peer.setup_error = (
                str(error) if isinstance(error, AnnounceError) else f"{config.interface}: {error.strerror}"
            )
            if not peer.is_up:  # an edit that cannot work leaves the BGP session as it is
                peer.session = None

    async def _follow_next_hop(self, peer: _Peer, session: Session) -> Session:
        """Return an established session with its current next hops. It restarts only if a virtual IP needs that."""
        updated = await peer.second_hop.update(peer.config, session, peer.report["families"])
        if updated.connection == session.connection:
            return updated
        restarted = self._peers.get(self._restarted_name)
        if restarted is not None and not restarted.is_up:
            self._next_restart_at = current_time() + _RESTART_PAUSE_SECONDS
        if current_time() < self._next_restart_at:
            return session
        family = next(name for name, hop in updated.next_hops.items() if hop != session.next_hops.get(name))
        addresses = (it for it in self._addresses.values() if family_of(it.text) == family)
        if not any(_should_get_route(session.name, peer, family, it) for it in addresses):
            return session
        self._next_restart_at = current_time() + _RESTART_PAUSE_SECONDS
        self._restarted_name = session.name
        logger.info("restarting the BGP session to add an address family peer=%s family=%s", session.name, family)
        return updated

    def _check_session(self, peer: _Peer, session: Session) -> None:
        """Refuse a session that conflicts with another peer or program.

        :raises AnnounceError: naming that peer, or the port.
        """
        running = [it.session for it in self._peers.values() if it.session is not None]
        if duplicate := next(
            (it for it in running if it.selector == session.selector and it.name != session.name), None
        ):
            raise AnnounceError(f"peer {duplicate.name} has the same address and source")
        if not session.is_passive:
            return
        listening = [it for it in running if it.is_passive and (it.source, it.port) == (session.source, session.port)]
        if other := next((it for it in listening if it.minimum_ttl != session.minimum_ttl), None):
            wanted = self._peers[other.name].config  # the same edit may change it, too
            if wanted.passive and wanted.minimum_ttl != session.minimum_ttl:
                raise AnnounceError(f"peer {other.name} shares the listening port, and has another ttlSecurity")
        if not listening:
            try_to_listen(session)

    def _review_peers(self) -> None:
        """Log each change of a peer once, and wake the task that updates the health of the addresses."""
        for name, peer in self._peers.items():
            self._record_change(name, peer)

        peers = self._peers.values()
        health_inputs = (
            self._worker.problem,
            [(it.config, it.families, it.report.get("is_restarting"), it.problem) for it in peers],
        )
        if health_inputs != self._health_inputs:
            self._health_inputs = health_inputs
            self._health_changed.set()
        if any(it.is_up for it in peers) or all(it.problem for it in peers):
            self.is_settled.set()

    def _record_change(self, name: str, peer: _Peer) -> None:
        """Note and log that a peer's session went up or down, or that the peer has a new problem."""
        if not peer.report:  # the worker has not begun to connect
            peer.changed_at = current_time()
        if peer.is_up != peer.was_up:
            peer.was_up = peer.is_up
            peer.logged_problem = ""
            peer.since = _wall_clock()
            peer.changed_at = current_time()
            level = logging.INFO if peer.is_up else logging.WARNING
            logger.log(level, "BGP session %s peer=%s", _state(peer), name)
        if peer.problem != peer.logged_problem and not self._worker.problem:
            peer.logged_problem = peer.problem
            if peer.problem:
                logger.warning("peer %s: %s", name, peer.problem)

    def _describe_peer(self, name: str, peer: _Peer) -> dict[str, object]:
        config = peer.config
        bfd = "up" if peer.report.get("is_bfd_up") else "down"
        return {
            "name": name,
            "address": peer.session.address if peer.session is not None else str(config.address or config.interface),
            "asn": config.asn,
            "state": _state(peer),
            "since": peer.since,
            "problem": self._worker.problem or peer.problem,
            "routes_sent": peer.report.get("routes_sent", 0),
            "bfd": None if config.bfd is None else bfd,
        }


def _should_get_route(name: str, peer: _Peer, family: str, address: Address) -> bool:
    """Return whether a peer is configured to get a route to `address`. A route that names no peers goes to all."""
    if family not in peer.config.carried:
        return False
    return any(not it.peers or name in it.peers or peer.former_name in it.peers for it in address.routes)


def _find_connection_edits(old: BgpConfig, old_peer: PeerConfig, new: BgpConfig, new_peer: PeerConfig) -> list[str]:
    """Return the edited keys that belong to a peer's connection, and so cannot change while it is up."""
    before = old.describe_connection(old_peer)
    after = new.describe_connection(new_peer)
    return [key for key, value in after.items() if key in before and before[key] != value]


def _find_renamed(before: Mapping[str, PeerConfig], after: Mapping[str, PeerConfig]) -> dict[str, str]:
    """Return the old names of renamed peers, by their new names.

    A peer was renamed if its address, interface and source (its `ends`) now appear under another name.
    """
    same = {name for name, it in after.items() if name in before and before[name].ends == it.ends}
    left = {it.ends: name for name, it in before.items() if name not in same}
    return {name: left.pop(it.ends) for name, it in after.items() if name not in same and it.ends in left}


def _state(peer: _Peer) -> str:
    return "established" if peer.is_up else "down"


def _describe_problem(name: str, peer: _Peer) -> ProblemDetail:
    message = f"peer {name}: {peer.problem}"
    remedy = "compare the peer's settings with the router's"
    if peer.is_up:
        return ProblemDetail(
            "peer-degraded", (name,), message, "the BGP session lacks BFD or an address family", remedy
        )
    return ProblemDetail("peer-down", (name,), message, "this router sends the node no clients", remedy)


def _find_aggregates(vip: VirtualIP, routes: Sequence[Route]) -> Iterator[str]:
    return (it.prefix for it in routes if not it.prefix.endswith(f"/{vip.address.max_prefixlen}"))


@asynccontextmanager
async def open_announcer(config: BgpConfig, host: Host) -> AsyncGenerator[BgpAnnouncer]:
    """Run the announcer while the body runs. The body starts when the first session is up, or after a timeout."""
    announcer = BgpAnnouncer(config, host)
    if host.handed_over is not None:
        await announcer.adopt(host.handed_over)
    async with create_task_group() as tg:
        tg.start_soon(announcer.run)
        tg.start_soon(announcer.keep_sessions)
        tg.start_soon(announcer.end_start)
        with move_on_after(_START_SECONDS):
            await announcer.is_settled.wait()
        host.on_reconfigure(announcer.reconfigure)
        yield announcer
        tg.cancel_scope.cancel()
