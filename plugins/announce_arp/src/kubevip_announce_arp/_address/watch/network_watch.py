"""Runs the rounds of `link_check.py` and `holder_check.py` on each interface, and reports the results as health.

A failed link lowers this node's fitness, so every election moves the groups to a node whose link works. If the links of
all nodes fail together, all nodes lower their fitness alike, and nothing moves. An address that its holder does not
answer for changes no fitness; the status and the history show it as down.
"""

from __future__ import annotations

import logging
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from anyio import current_time, sleep
from attrs import define

from kubevip import Health, Latest, Level, in_turns
from kubevip_announce_arp._address.watch.holder_check import HolderCheck, Observed
from kubevip_announce_arp._address.watch.link_check import LinkCheck
from kubevip_announce_arp._address.watch.peer_record import PeerRecord
from kubevip_announce_arp._address.watch.requests import Requests
from kubevip_announce_arp._arp.packet_socket import attach, replies_filter
from kubevip_announce_arp._sizes import CHUNK_SIZE
from kubevip_netfilter.frames import show
from kubevip_netfilter.neighbours import INTERVAL_SECONDS, REPLY_SECONDS, open_neighbour_sockets, read_default_gateways

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from anyio.abc import TaskGroup

    from kubevip import Host, IPAddress, VirtualIP
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_netfilter.devices import Device
    from kubevip_netfilter.neighbours import NeighbourSockets

_logger = logging.getLogger("kubevip.address")

#: Other nodes notice a common fault up to one interval later, and then have to tell their election.
_SETTLE_SECONDS = INTERVAL_SECONDS + 0.3
_HEALTHY = Health()
#: The share of clients that a node is presumed to miss if only machines other than its peers and its gateway reply.
_PARTIAL_SHORTFALL = 0.5


@define(eq=False)
class _Watched:
    """A prepared address. `local` is its health apart from the network, and `health` is the result for the core."""

    vip: VirtualIP
    link: _Link
    local: Latest[Health]
    health: Latest[Health]

    @property
    def is_checked(self) -> bool:
        """Whether this node would notice that the address is down."""
        return self.link.check.has_begun and self.link.health == _HEALTHY and self.local.value == _HEALTHY


@define(eq=False)
class _Link:
    """The checks on one interface. The name identifies the interface, because it may be created again."""

    name: str
    check: LinkCheck
    holders: HolderCheck
    health: Health = _HEALTHY


class NetworkWatch:
    """Watches the interfaces of the addresses that `arp` announces. In the event-loop thread only.

    :param tasks: the announcer's task group, which gets a task for each interface.
    :param is_held: returns whether this node has assigned an address.
    """

    def __init__(self, host: Host, devices: Devices, tasks: TaskGroup, is_held: Callable[[IPAddress], bool]) -> None:
        self._host = host
        self._devices = devices
        self._tasks = tasks
        self._is_held = is_held
        self._links: dict[str, _Link] = {}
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
            link = self._links[device.name] = _Link(device.name, LinkCheck(self._watched), HolderCheck(self._publish))
            self._tasks.start_soon(self._watch_link, link)
        watched = self._watched[vip.address] = _Watched(vip, link, local, Latest(local.value))
        link.holders.reset(vip.address, Observed())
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
                link.holders.reset(vip.address, None)

    def note_announcement(self, address: IPAddress, hardware_address: bytes) -> None:
        """Note that another member has announced an address."""
        watched = self._watched.get(address)
        if watched is not None:
            watched.link.holders.note_answer(address, hardware_address, current_time(), is_member=True)

    def note_other_announcement(self, address: IPAddress, hardware_address: bytes) -> None:
        """Note that a machine has announced an address, but not as a member of its group's election."""
        watched = self._watched.get(address)
        if watched is not None and (observed := watched.link.holders.observed[address]).replier == hardware_address:
            observed.is_member = False

    def list_answers(self, group: str, since: float | None) -> dict[str, bool]:
        """Return, by name, whether the holder that was elected at `since` answers for each address of a group.

        Without `since`, any holder counts. An address is left out if this node cannot tell.
        """
        answers: dict[str, bool] = {}
        for address, watched in self._watched.items():
            if watched.vip.group == group:
                holders = watched.link.holders
                is_new = since is None or holders.has_new_holder(address, since)
                is_answered = is_new and holders.observed[address].is_answered
                if is_answered or watched.is_checked:  # an announcement is heard even without the check
                    answers[watched.vip.name] = is_answered
        return answers

    def has_answered(self, address: IPAddress, since: float) -> bool | None:
        """Return whether another node has answered for an address after `since`; None if this node cannot tell."""
        watched = self._watched.get(address)
        if watched is None or not watched.is_checked:
            return None
        return watched.link.holders.has_new_holder(address, since)

    def end_outage(self, address: IPAddress, presumed: float | None) -> float | None:
        """Note that this node has an address now; return when it had stopped answering, as `SupportsOutages` does."""
        watched = self._watched.get(address)
        if watched is None:
            return presumed
        began = watched.link.holders.estimate_outage_start(address, presumed, current_time())
        watched.link.holders.reset(address, Observed())
        return began

    async def _watch_link(self, link: _Link) -> None:
        """Run the rounds of an interface whenever it has carrier, until cancelled."""
        link.check.restore(await self._record.read(link.name))
        filter_ipv6 = partial(attach, program=replies_filter())
        while True:
            device = self._devices.device_named(link.name)
            try:
                if device is not None:
                    async with open_neighbour_sockets(link.name, self._host.keep_open, filter_ipv6) as sockets:
                        await self._run_rounds(link, device.ifindex, sockets)
            except OSError as error:  # the announcer `arp` reports that it has no raw socket
                _logger.debug("device=%s is not watched: %s", link.name, error)
            await sleep(INTERVAL_SECONDS)

    async def _run_rounds(self, link: _Link, index: int, sockets: NeighbourSockets) -> None:
        """Run rounds until the interface with this index is gone."""
        while (device := self._devices.device(index)) is not None:
            if device.trouble or not link.holders.observed:  # `local` reports a link without carrier
                link.check.rounds.misses = 0
                await sleep(REPLY_SECONDS)
            else:
                await self._run_round(link, device, sockets)
            await self._update_health(link)
            await sleep(0.0 if link.holders.has_suspects else link.check.rounds.pause_seconds)

    async def _run_round(self, link: _Link, device: Device, sockets: NeighbourSockets) -> None:
        interface = self._devices.machine().interface(device.name)
        requests = Requests(device.hardware_address, interface.addresses if interface is not None else ())
        link.check.gateway = read_default_gateways().get(device.name)
        frames = [*link.check.make_requests(requests)]
        asked: list[tuple[IPAddress, Observed]] = []
        is_asking = link.check.has_begun and not link.check.rounds.has_failed
        for address, observed in link.holders.choose() if is_asking else ():
            frame = requests.ask_for(address, b"" if observed.misses else observed.replier)
            if self._is_held(address):
                link.holders.dismiss(address)
            elif frame and self._watched[address].local.value == _HEALTHY:  # otherwise it may be on another network
                asked.append((address, observed))
                frames.append(frame)
            else:
                link.holders.reset(address, Observed())

        asked_at = current_time()
        received = await sockets.ask(filter(None, frames))
        link.check.record(received)
        if link.check.has_begun:
            link.holders.record([pair for pair in asked if not self._is_held(pair[0])], received, asked_at)
            self._record.save(link.name, link.check.peers)

    async def _update_health(self, link: _Link) -> None:
        """Log and publish the result of the link's check, if it has changed."""
        health = _evaluate_link(link)
        if health == link.health:
            return
        link.health = health
        if health.reason:
            _logger.warning("%s", health.reason)
        else:
            _logger.info("link %s is no longer considered dead", link.name)
        async for address in in_turns(tuple(link.holders.observed), CHUNK_SIZE):
            self._publish(address)

    def _publish(self, address: IPAddress) -> None:
        watched = self._watched.get(address)
        if watched is not None and (health := self._evaluate(watched)) != watched.health.value:
            watched.health.set(health)

    def _evaluate(self, watched: _Watched) -> Health:
        link = watched.link
        observed = link.holders.observed[watched.vip.address]
        if watched.local.value != _HEALTHY:
            return watched.local.value
        if link.health != _HEALTHY:
            return link.health
        if not observed.is_down:
            return _HEALTHY
        if not observed.stranger:
            return Health(down_reason=f"no machine answers on {link.name}")
        reason = f"{show(observed.stranger)} answers on {link.name}, and is not part of the election"
        if self._host.marks(watched.vip.group):
            return Health(down_reason=reason, is_in_use=True)
        # Without member marks, the elected node cannot tell that machine from a second holder, and becomes unfit.
        # This node must not look any fitter, or the group would be passed around.
        return Health(level=Level.FAILED, reason=reason, down_reason=reason, is_in_use=True)


def _evaluate_link(link: _Link) -> Health:
    """Return the health of the addresses on a link, as far as the link's check decides it."""
    if not link.check.rounds.has_failed:
        return _HEALTHY
    failure = partial(Health, level=Level.DEGRADED, settle_seconds=_SETTLE_SECONDS)
    if link.check.rounds_of_anybody.has_failed:
        reason = f"link {link.name} has carrier, but no neighbour replies; check its VLAN and its switch port"
        return failure(reason=reason, shortfall=1.0)
    reason = f"link {link.name} reaches some machines, but no other node; check the VLANs and the switch ports"
    return failure(reason=reason, shortfall=_PARTIAL_SHORTFALL)
