"""Runs `link_check.py` and `holder_check.py` on each interface, and reports the results as health.

A failed link lowers this node's fitness, so every election moves the groups to a node whose link works. If the links of
all nodes fail together, all nodes lower their fitness alike, and nothing moves. An address that its holder does not
answer for changes no fitness; the status and the history show it as down.
"""

from __future__ import annotations

import logging
from contextlib import contextmanager
from functools import partial
from ipaddress import IPv4Address
from typing import TYPE_CHECKING

from anyio import current_time, sleep
from attrs import define

from kubevip import Health, Latest, Level, in_turns
from kubevip_announce_arp._address.watch.holder_check import Answer, HolderCheck, Observed
from kubevip_announce_arp._address.watch.link import Link
from kubevip_announce_arp._address.watch.link_check import Event, State
from kubevip_announce_arp._address.watch.neighbours import Neighbours
from kubevip_announce_arp._address.watch.peer_record import PeerRecord
from kubevip_announce_arp._address.watch.requests import Requests
from kubevip_announce_arp._address.watch.schedule import Need, Schedule, Turn, find_next_slot
from kubevip_announce_arp._arp.packet_socket import attach, replies_filter
from kubevip_announce_arp._sizes import CHUNK_SIZE
from kubevip_netfilter.devices import is_ipv6_router
from kubevip_netfilter.frames import show
from kubevip_netfilter.neighbours import INTERVAL_SECONDS, open_neighbour_sockets, read_default_gateways

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from anyio.abc import TaskGroup

    from kubevip import Host, IPAddress, VirtualIP
    from kubevip_announce_arp._address.assigning.reconciler import AddressReconciler
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_netfilter.devices import Device
    from kubevip_netfilter.neighbours import NeighbourSockets

_logger = logging.getLogger("kubevip.address")

_REPLY_SECONDS = 0.3  # leaves a busy process time until the next slot
_ELECTION_SECONDS = 0.3  # for a node to tell its election of a fault
_HEALTHY = Health()


@define(eq=False)
class _Watched:
    """A prepared address. `local` is its health apart from the network, and `health` is the result for the core."""

    vip: VirtualIP
    link: Link
    local: Latest[Health]
    health: Latest[Health]

    @property
    def observed(self) -> Observed:
        """The holder check's record of the address."""
        return self.link.holders.observed[self.vip.address]

    @property
    def is_checked(self) -> bool:
        """Whether this node would notice that the address is down."""
        return self.link.check.state in (State.WORKING, State.SUSPECT) and self.local.value == _HEALTHY


class NetworkWatch:
    """Watches the interfaces of the addresses that `arp` announces. In the event-loop thread only.

    :param tasks: the announcer's task group, which gets a task for each interface.
    """

    def __init__(self, host: Host, devices: Devices, tasks: TaskGroup, reconciler: AddressReconciler) -> None:
        self._host = host
        self._devices = devices
        self._tasks = tasks
        self._reconciler = reconciler
        self._links: dict[str, Link] = {}  # by name, because an interface may be created again
        self._schedule = Schedule()
        self._watched: dict[IPAddress, _Watched] = {}
        self._record = PeerRecord(host.state_dir, tasks)

    @contextmanager
    def watching(self, vip: VirtualIP, device: Device, local: Latest[Health]) -> Generator[Latest[Health]]:
        """Yield the health of a prepared address: `local` if that is bad, otherwise what the network shows."""
        if "arp" not in vip.announcers or vip.is_routed or device.unfit_for_arp or vip.address.is_link_local:
            yield local
            return
        link = self._links.get(device.name)
        if link is None:
            link = Link(device.name, Neighbours(self._watched), HolderCheck(self._publish), self._may_ask)
            self._links[device.name] = link
            self._tasks.start_soon(self._watch_link, link)
        watched = self._watched[vip.address] = _Watched(vip, link, local, Latest(local.value))
        link.holders.observed[vip.address] = Observed(vip.address)
        self._publish(vip.address)
        stop_following = local.follow(lambda _: self._publish(vip.address))
        try:
            yield watched.health
        finally:
            stop_following()
            current = self._watched.get(vip.address)
            if current is watched:
                del self._watched[vip.address]
            if current is watched or current is None or current.link is not link:
                link.holders.observed.pop(vip.address, None)

    def note_announcement(self, address: IPAddress, hardware_address: bytes) -> None:
        """Note that another member has announced an address."""
        watched = self._watched.get(address)
        if watched is not None:
            watched.link.note_announcement(watched.observed, hardware_address, current_time())

    def note_other_announcement(self, address: IPAddress, hardware_address: bytes) -> None:
        """Note that a machine has announced an address, but not as a member of its group's election."""
        watched = self._watched.get(address)
        if watched is not None and watched.observed.holder == hardware_address:
            watched.observed.is_member = False

    def list_answers(self, group: str, since: float | None) -> dict[str, bool]:
        """Return, by name, whether the holder that was elected at `since` answers for each address of a group.

        Without `since`, any holder counts. An address is left out if this node cannot tell.
        """
        answers: dict[str, bool] = {}
        for watched in self._watched.values():
            if watched.vip.group == group:
                is_new = since is None or watched.observed.has_new_holder(since)
                is_answered = is_new and watched.observed.state is Answer.ANSWERED
                if is_answered or watched.is_checked:  # an announcement is heard even without the check
                    answers[watched.vip.name] = is_answered
        return answers

    def retry_links(self, group: str) -> bool:
        """Let a group move here although a link has failed, if only a holder can test it; return whether one has."""
        links = {watched.link for watched in self._watched.values() if watched.vip.group == group}
        return any([link.failure.allow_move(group, current_time()) for link in links])

    def has_answered(self, address: IPAddress, since: float) -> bool | None:
        """Return whether another node has answered for an address after `since`; None if this node cannot tell."""
        watched = self._watched.get(address)
        if watched is None or not watched.is_checked:
            return None
        return watched.observed.has_new_holder(since)

    def end_outage(self, address: IPAddress, presumed: float | None) -> float | None:
        """Note that this node has an address now; return when it had stopped answering, as `SupportsOutages` does."""
        watched = self._watched.get(address)
        if watched is None:
            return presumed
        turn = self._schedule.turns.get(watched.link.name, Turn())
        began = watched.link.holders.estimate_outage_start(watched.observed, presumed, current_time(), turn)
        watched.link.holders.observed[address] = Observed(address)
        self._publish(address)
        return began

    async def _watch_link(self, link: Link) -> None:
        """Check an interface whenever it exists, until cancelled."""
        link.restore(await self._record.read(link.name))
        if link.name in (gateways := self._record.list_dead_links()):
            link.check.restore_failure(gateways[link.name])
        filter_ipv6 = partial(attach, program=replies_filter())
        while True:
            device = self._devices.device_named(link.name)
            try:
                if device is not None:
                    async with open_neighbour_sockets(link.name, self._host.keep_open, filter_ipv6) as sockets:
                        await self._run_slots(link, device.ifindex, sockets)
            except OSError as error:  # the announcer `arp` reports that it has no raw socket
                _logger.debug("device=%s is not watched: %s", link.name, error)
            await sleep(INTERVAL_SECONDS)

    async def _run_slots(self, link: Link, index: int, sockets: NeighbourSockets) -> None:
        """Check a link until the interface with this index is gone."""
        while True:
            slot, seconds = find_next_slot()
            await sleep(seconds)
            device = self._devices.device(index)
            if device is None:
                return
            if slot != self._schedule.slot:
                needs = {name: self._find_need(it, slot) for name, it in self._links.items() if self._can_move(it)}
                self._schedule.begin(slot, needs)
            turn = self._schedule.turns.get(link.name)
            if turn is None and link.holders.observed and link.check.state is not State.SEARCHING:
                link.check.restore({})  # the elections have dropped all peers
                self._record.save(link.name, {})
            elif turn is None or device.trouble:
                link.check.handle(Event.NO_CARRIER)
            else:
                await self._run_slot(link, device, sockets, turn)
            await self._update_health(link)

    async def _run_slot(self, link: Link, device: Device, sockets: NeighbourSockets, turn: Turn) -> None:
        slot = self._schedule.slot
        extras = self._schedule.extras[link.name]
        is_turn = turn.count_slots_since(slot) == 0
        if is_turn or extras:
            self._read_interface(link, device)
        asked_at = current_time()
        received = await sockets.ask(link.make_frames(slot, turn, extras), _REPLY_SECONDS)
        link.record(received, asked_at)
        own = {address.ip for address in link.requests.addresses}
        asked_for = (it.address for it in received.questions if it.hardware_address in link.neighbours.peers)
        self._schedule.replies += sum(address in own or self._reconciler.holds(address) for address in asked_for)
        # If this node still serves long after it has lost its peers, then the election has no other node either.
        if is_turn and (link.check.state is State.WORKING or (link.check.reaches_others and any(self._served(link)))):
            link.neighbours.age_peers()
            self._record.save(link.name, {mac: peer.address for mac, peer in link.neighbours.peers.items()})

    def _read_interface(self, link: Link, device: Device) -> None:
        """Tell a link its current addresses and its gateway."""
        interface = self._devices.machine().interface(device.name)
        own = interface.addresses if interface is not None else ()
        gateway = read_default_gateways().get(device.name)
        if gateway in self._watched:
            gateway = None
        link.requests = Requests(device.hardware_address, own)
        lacks_ipv4 = not any(address.version == 4 for address in own)
        # Without a gateway or an address on any node, only clients could reply. The group would move when they are off.
        can_ask_peers = own or any(isinstance(peer.address, IPv4Address) for peer in link.neighbours.peers.values())
        held = next((it for it in self._served(link) if isinstance(it, IPv4Address)), None) if lacks_ipv4 else None
        if lacks_ipv4 and (can_ask_peers or gateway):
            link.requests = Requests(device.hardware_address, own, is_ipv6_router(device.name), held)
        is_limited = lacks_ipv4 and not held and any(address.version == 4 for address in link.holders.observed)
        link.failure.note_limit(current_time(), is_limited=is_limited)
        if link.requests.can_ask(gateway):
            link.neighbours.gateway = gateway
        elif not link.check.has_failed:  # a former holder would otherwise trust machines that are cut off with it
            link.neighbours.gateway = None

    def _find_need(self, link: Link, slot: int) -> Need:
        device = self._devices.device_named(link.name)
        return Need.NOTHING if device is None or device.trouble else link.find_need(slot)

    def _can_move(self, link: Link) -> bool:
        """Return whether another node could take any address of a link."""
        return any(not self._host.is_alone(it.vip.group) for it in self._watched.values() if it.link is link)

    def _served(self, link: Link) -> Iterator[IPAddress]:
        return filter(self._reconciler.serves, link.holders.observed)

    def _may_ask(self, address: IPAddress) -> bool:
        """Return whether this node stands by for an address. With a bad local health, it may be on another network."""
        watched = None if self._reconciler.holds(address) else self._watched.get(address)
        return watched is not None and watched.local.value == _HEALTHY

    async def _update_health(self, link: Link) -> None:
        """Save, log and publish the result of the link's check, if it has changed."""
        health = link.failure.evaluate(current_time(), self._schedule.skew_seconds + _ELECTION_SECONDS)
        allowed_groups = link.failure.list_allowed_groups(current_time())
        gateway = link.neighbours.gateway if link.neighbours.heard_gateway else None
        self._record.save_link(link.name, gateway, is_dead=link.check.has_failed)
        if (health, allowed_groups) == (link.health, link.allowed_groups):
            return
        if health.reason and health != link.health:
            _logger.warning("%s", health.reason)
        elif health != link.health:
            _logger.info("link %s is no longer considered dead", link.name)
        link.health = health
        link.allowed_groups = allowed_groups
        async for address in in_turns(tuple(link.holders.observed), CHUNK_SIZE):
            self._publish(address)

    def _publish(self, address: IPAddress) -> None:
        watched = self._watched.get(address)
        if watched is not None and (health := self._evaluate(watched)) != watched.health.value:
            watched.health.set(health)

    def _evaluate(self, watched: _Watched) -> Health:
        link = watched.link
        observed = watched.observed
        if watched.local.value != _HEALTHY:
            return watched.local.value
        if link.health != _HEALTHY:
            return _HEALTHY if watched.vip.group in link.allowed_groups else link.health
        if observed.state is not Answer.DOWN:
            return _HEALTHY
        if not observed.stranger:
            return Health(down_reason=f"no machine answers on {link.name}")
        reason = f"{show(observed.stranger)} answers on {link.name}, and is not part of the election"
        if self._host.marks(watched.vip.group):
            return Health(down_reason=reason, is_in_use=True)
        # Without member marks, the elected node cannot tell that machine from a second holder, and becomes unfit.
        # This node must not look any fitter, or the group would be passed around.
        return Health(level=Level.FAILED, reason=reason, down_reason=reason, is_in_use=True)
