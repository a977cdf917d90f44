"""Checks by ARP or NDP probes whether another machine has an address, before this node claims it (RFC 5227 2.1).

Waiting for answers would slow down every failover. So a standby node learns in advance who holds the address. It
reads the marks: a few bytes that kubevip appends to its announcements to identify the sender (`_arp/marks.py`). A
"member" is a node that takes part in the same election as this node.

| who announced the address last | probes before the claim |
|---|---|
| this node, or another member of its election | none |
| possibly a member: known from before this process started, or the mark names only the group | two quick probes |
| another cluster, after a member did | two quick probes |
| a member, before an edit moved the address to another group | two quick probes |
| nobody, or never a member | all configured probes |

Some elections cannot rule out a second holder, and set `Tenure.needs_probes`. The node then sends the two quick probes,
whoever announced the address last. The exception is `Tenure.is_vacant`: if another member announced the address last,
that member has released it, and no probe is sent.

When a node goes on standby for an address, it sends one probe with its mark. A holder that runs kubevip answers by
announcing the address again. The election's leader and term prove nothing, because the previous leader may have found
the address in use. After the claim, `second_holders.py` takes over.
"""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from anyio import Event, Lock, create_task_group, sleep

from kubevip import in_turns
from kubevip_announce_arp._address.in_use import AddressesInUse
from kubevip_announce_arp._address.known import KnownAddresses
from kubevip_announce_arp._address.probes import Probe, ask
from kubevip_announce_arp._arp.marks import Marks, Sender, is_from_holder
from kubevip_announce_arp._arp.segment import Segment, Segments
from kubevip_announce_arp._sizes import ASKED_AT_ONCE, BATCH, CHUNK_SIZE
from kubevip_netfilter.frames import probe

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Mapping, Sequence

    from anyio.abc import TaskGroup

    from kubevip import Host, IPAddress, Tenure, VirtualIP
    from kubevip.errors import AnnounceError
    from kubevip_announce_arp._config import AddressConfig
    from kubevip_netfilter.devices import Device
    from kubevip_netfilter.frames import Claim

_logger = logging.getLogger("kubevip.address")

_RATE_HZ = 20_000  # of probes, when many addresses are claimed at once
#: A standby node delays its probes, because the holder may announce the address anyway. It also pauses after a few
#: probes, because the holder answers each one with an announcement.
_STANDBY_DELAY_SECONDS = 0.5
_STANDBY_PAUSE_SECONDS = 0.01
#: The longer pause that applies until a holder is known. When all nodes start together, all are busy and none holds.
_UNHEARD_SECONDS = 0.2
#: The probes for an address that a member has most likely announced. Its holder answers within a millisecond.
_QUICK_PROBES = 2
_QUICK_SECONDS = 0.04


class ConflictProbe:
    """Remembers which addresses were announced before, and probes for the rest. In the event-loop thread only.

    :param tasks: the announcer's task group, which reads the sockets.
    :param recorded: the addresses that were announced at some time, as stored on disk.
    """

    def __init__(self, config: AddressConfig, host: Host, tasks: TaskGroup, recorded: frozenset[str]) -> None:
        self._count = config.probes
        self._wait_seconds = float(config.probe_interval)
        self._quick_pauses = [min(self._wait_seconds, _QUICK_SECONDS)] * _QUICK_PROBES
        self._marks = Marks(host)
        self._known = KnownAddresses(host.state_dir, recorded)
        self._certain: set[IPAddress] = set()  # last announced by a member; empty at startup
        self._heard: set[IPAddress] = set()  # announced by a member at some time since the start
        self._last_group: dict[IPAddress, str] = {}  # the group in which each address was followed last
        self._segments = Segments(
            tasks, lambda device: Segment(device, _RATE_HZ, self._on_claim, host.keep_open, with_marked=True)
        )
        self._followed: dict[IPAddress, Counter[str]] = {}  # the groups that this node stands by for
        self._holders: dict[str, Sender] = {}  # by group: whether its holder is certainly or possibly a member
        self._standing_by: dict[str, dict[IPAddress, Device]] = {}  # by group: the interface of each address
        self._to_ask: dict[IPAddress, tuple[str, Device]] = {}  # queued standby probes: group and interface
        self._asked: dict[IPAddress, Probe] = {}  # the probes that `ask` is running now
        self._announced_by: dict[IPAddress, bytes] = {}  # the MAC address of the other member that announced it last
        self._listening: dict[IPAddress, Segment] = {}  # the segment on which each followed address is watched
        self._has_probes = Event()
        self._sending = Lock(fast_acquire=True)
        self.on_announcement: Callable[[IPAddress, bytes], None] = lambda address, hardware_address: None
        """Called when another member announces an address that this node stands by for."""
        self.on_other_announcement: Callable[[IPAddress, bytes], None] = lambda address, hardware_address: None
        """Called when kubevip announces such an address for another cluster, or under another name of the group."""
        self.on_outside_claim: Callable[[Claim], None] = lambda claim: None
        """Called when a machine that is not known to be a member claims a followed address, or wants it."""
        self.on_in_use: Callable[[IPAddress], None] = lambda address: None
        """Called when a machine answers a probe of `ask`."""
        self.in_use = AddressesInUse(self.ask)
        tasks.start_soon(self.in_use.run)

    @property
    def max_seconds(self) -> float:
        """How long `ask` takes for an address that no member has announced."""
        return (self._count + 1) * self._wait_seconds

    def record_announcement(self, address: IPAddress) -> None:
        """Note that a member of the group has announced an address."""
        self._announced_by.pop(address, None)
        if address not in self._certain:
            self._record_address(address, is_certain=True)

    def record_loss(self, address: IPAddress) -> None:
        """Note that a machine outside the election has an address, so that the next claim begins with probes."""
        self._announced_by.pop(address, None)
        self._certain.discard(address)

    def find_segment(self, address: IPAddress) -> Segment | None:
        """Return the segment of a followed address; None if the address cannot be probed for."""
        return self._listening.get(address)

    @contextmanager
    def following(self, vip: VirtualIP, device: Device) -> Generator[None]:
        """Listen for other members' announcements of the address while the body runs."""
        if self._last_group.get(vip.address, vip.group) != vip.group:
            # A node without this edit may still hold the address, and the election of the new group may not know.
            self._certain.discard(vip.address)
        self._last_group[vip.address] = vip.group
        groups = self._followed.setdefault(vip.address, Counter())
        groups[vip.group] += 1
        if _can_probe(vip, device):
            self.listen_on(vip, device)
            # Ask for a sample of a group, and for the rest when the group is known to have a holder.
            if vip.group in self._holders or len(self._standing_by[vip.group]) <= CHUNK_SIZE:
                self._queue_probes(vip.group, (vip.address,))
        try:
            yield
        finally:
            groups[vip.group] -= 1
            others = self._standing_by.get(vip.group)
            if not groups[vip.group] and others is not None:
                others.pop(vip.address, None)
                if not others:
                    del self._standing_by[vip.group]
            if not +groups:  # no group follows the address any more
                self._followed.pop(vip.address, None)
                self._announced_by.pop(vip.address, None)
                self._stop_listening(vip.address)

    def listen_on(self, vip: VirtualIP, device: Device) -> None:
        """Listen for the announcements of a followed address on its interface, also when that was created again."""
        self._stop_listening(vip.address)
        try:
            segment = self._segments.opened(device)
            segment.watch(vip.address)
        except OSError as error:  # `ask` reports the error if a probe is needed
            _logger.debug("device=%s: no raw socket: %s", device.name, error)
        else:
            self._listening[vip.address] = segment
        self._standing_by.setdefault(vip.group, {})[vip.address] = device

    def _stop_listening(self, address: IPAddress) -> None:
        segment = self._listening.pop(address, None)
        if segment is not None:
            segment.unwatch(address)

    def unheard(self) -> tuple[str, ...]:
        """Return the addresses that no member has announced, although a member holds other addresses of their group.

        This happens to an address that is in this node's configuration, but not yet in the holder's. A holder
        that has renamed the group announces like a stranger, so a later announcement of a stranger does not count.
        """
        return tuple(
            str(address)
            for address, groups in self._followed.items()
            if address not in self._heard and Sender.MEMBER in map(self._holders.get, groups)
        )

    def needs_probe(self, vip: VirtualIP, tenure: Tenure, device: Device) -> bool:
        """Return whether `ask` would probe for an address."""
        if tenure.needs_probes:
            is_certain = vip.address in self._announced_by and tenure.is_vacant
        else:
            is_certain = vip.address in self._certain
        return not (self._count == 0 or is_certain or device.trouble) and _can_probe(vip, device)

    async def ask(self, wanted: Iterable[tuple[VirtualIP, Tenure, Device]]) -> Mapping[IPAddress, AnnounceError]:
        """Probe for these addresses, unless a member announced them last. Return an error for each refused address.

        The duration does not depend on the number of addresses. It is (probes + 1) x probeInterval if no member ever
        announced an address, and less than 0.1 s if a member may have.
        """
        wanted = [(vip, tenure, device) for vip, tenure, device in wanted if self.needs_probe(vip, tenure, device)]
        if not wanted:
            return {}
        new = list[Probe]()
        known = list[Probe]()
        async for vip, tenure, device in in_turns(wanted, BATCH):
            frame = probe(vip.address, device.hardware_address)
            is_known = tenure.needs_probes or str(vip.address) in self._known.addresses
            probes = known if is_known else new
            probes.append(Probe(vip, tenure, device, frame))
        pauses = [*[self._wait_seconds] * (self._count - 1), 2 * self._wait_seconds]
        asked = {each.vip.address: each for each in (*new, *known)}
        self._asked |= asked
        try:
            async with create_task_group() as tg:
                if new:
                    tg.start_soon(partial(ask, new, self._segments, self._sending, pauses=pauses))
                if known:
                    tg.start_soon(partial(ask, known, self._segments, self._sending, pauses=self._quick_pauses))
        finally:
            for address, each in asked.items():
                if self._asked.get(address) is each:
                    del self._asked[address]
        free = [each.vip for each in asked.values() if each.refusal is None]
        if free:
            level = logging.INFO if len(free) == 1 else logging.DEBUG  # the core logs a summary of many
            _logger.log(level, "free %s: no machine answered", _named(free))
        return {address: each.refusal for address, each in asked.items() if each.refusal is not None}

    async def run(self) -> None:
        """Store the announced addresses on disk, and send the probes of a standby node, until cancelled."""
        async with create_task_group() as tg:
            tg.start_soon(self._ask_holders)
            await self._known.run()

    async def _ask_holders(self) -> None:
        """Ask the holders to announce the addresses that this node stands by for, one after the other."""
        while True:
            await self._has_probes.wait()
            await sleep(_STANDBY_DELAY_SECONDS)
            asked = 0
            while self._to_ask:
                address, (group, device) = self._to_ask.popitem()
                if address not in self._followed or address in self._certain or device.trouble:
                    continue
                frame = probe(address, device.hardware_address, mark=self._marks.own(group)[-1])
                try:
                    self._segments.opened(device).send(address, frame)
                except OSError as error:  # harmless: a failover then needs more probes
                    _logger.debug("device=%s: cannot probe %s: %s", device.name, address, error)
                asked += 1
                if asked % ASKED_AT_ONCE == 0:
                    await sleep(_STANDBY_PAUSE_SECONDS if self._holders or not self._to_ask else _UNHEARD_SECONDS)
            self._has_probes = Event()

    def _on_claim(self, claim: Claim) -> None:
        """Handle another machine's announcement or probe: fail a running probe, and learn who holds the address."""
        if claim.is_probe and claim.marks:  # from a standby node, or from another holder
            if is_from_holder(claim):
                self.on_outside_claim(claim)
            return
        groups = self._followed.get(claim.address, ()) if claim.marks else ()
        senders = {group: self._marks.sender(group, claim.marks) for group in groups}
        if any(sender is not Sender.STRANGER for sender in senders.values()):
            self._announced_by[claim.address] = claim.hardware_address
            self.on_announcement(claim.address, claim.hardware_address)
        elif senders:
            self.on_other_announcement(claim.address, claim.hardware_address)
        # If this node holds the group, no other member has the address. A member's claim must be a delayed frame.
        if Sender.MEMBER not in senders.values():
            self.on_outside_claim(claim)
            if claim.address in self._asked:
                self._asked[claim.address].answer(claim)
                self.on_in_use(claim.address)
        if claim.is_probe or not senders:
            return
        if Sender.MEMBER in senders.values():
            self._record_address(claim.address, is_certain=True)
        elif Sender.UNKNOWN in senders.values() or str(claim.address) in self._known.addresses:
            self._record_address(claim.address, is_certain=False)
        for group, sender in senders.items():
            if sender is not Sender.STRANGER and self._holders.get(group) not in (sender, Sender.MEMBER):
                self._holders[group] = sender  # this holder probably has the group's other addresses, too
                self._queue_probes(group, self._standing_by.get(group, ()))

    def _queue_probes(self, group: str, addresses: Iterable[IPAddress]) -> None:
        """Queue probes to a group's holder, for the addresses that no member is known to have announced."""
        new = [address for address in addresses if address not in self._certain]
        if new:
            self._to_ask |= {address: (group, self._standing_by[group][address]) for address in new}
            self._has_probes.set()

    def _record_address(self, address: IPAddress, *, is_certain: bool) -> None:
        """Record that an address was announced. `is_certain` says that the sender was certainly a member."""
        if address not in self._certain:
            self._known.add(str(address))
        if is_certain:
            self._certain.add(address)
            self._heard.add(address)
        else:
            self._certain.discard(address)


def _can_probe(vip: VirtualIP, device: Device) -> bool:
    """Return whether a probe would show who has the address. A cloud's network answers every probe, or none."""
    return not (vip.is_routed or device.unfit_for_arp)


def _named(vips: Sequence[VirtualIP]) -> str:
    """Name virtual IPs for the log: one by its name, more by their number."""
    return f"vip={vips[0].name} address={vips[0].address}" if len(vips) == 1 else f"{len(vips)} addresses"
