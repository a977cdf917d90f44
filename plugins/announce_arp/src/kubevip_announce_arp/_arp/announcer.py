"""The announcer "arp": the plugin that tells the neighbours on the network that a virtual IP has moved to this node.

It sends gratuitous ARP or unsolicited neighbour advertisements, and detects other machines that claim the address. The
core of kubevip calls:

1. `prepare`, on every node that could hold the address: opens the raw sockets and builds the Ethernet frames.
2. `raise_all`, when a tenure begins: sends the first announcement of many addresses in one burst.
3. `announce`, in one task for each address: `run` repeats the announcement until that task leaves.
4. `silence_all`, when tenures end: stops their announcements at once.

Each frame carries marks: a few bytes by which other kubevip nodes recognize the sender's cluster (`marks.py`).
"""

from __future__ import annotations

import logging
import math
from contextlib import asynccontextmanager, closing
from functools import cache, lru_cache
from typing import TYPE_CHECKING

from anyio import Event, create_task_group, current_time, move_on_at, sleep

from kubevip import Handover, Health
from kubevip.errors import AnnounceError
from kubevip.status import HistoryRow
from kubevip_announce_arp._arp.announced import Announced
from kubevip_announce_arp._arp.bursts import PAUSE_SECONDS, Announcement, Bursts
from kubevip_announce_arp._arp.marks import HERE, Marks, Sender
from kubevip_announce_arp._arp.misplaced import explain_unfit, misplaced
from kubevip_announce_arp._arp.other_devices import OtherDevices
from kubevip_announce_arp._arp.pauses import PauseWatch, UnconfirmedTenures
from kubevip_announce_arp._arp.schedule import AnnouncementSchedule, ConflictPolicy, Timetable
from kubevip_announce_arp._arp.segment import Segment, Segments
from kubevip_announce_arp._config import ArpOptions, OnConflict
from kubevip_announce_arp._netlink.devices import Devices, placed
from kubevip_announce_arp._sizes import CHUNK_SIZE, FEW
from kubevip_netfilter.devices import AddressEvent, Device, is_ipv6_router
from kubevip_netfilter.frames import announcement, show

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Sequence

    from anyio.abc import TaskGroup

    from kubevip import Host, IPAddress, Tenure, VirtualIP
    from kubevip_announce_arp._config import ArpConfig
    from kubevip_netfilter.devices import Device
    from kubevip_netfilter.frames import Claim

_logger = logging.getLogger("kubevip.arp")

# An address that is restored within this time is not reported as gone. The announcer "address" restores it at once, and
# an event at the start of a tenure may still belong to the previous tenure.
_GONE_SECONDS = 0.1

#: Frames are cached, and normally built long before a failover.
_announcement = lru_cache(maxsize=10_000)(announcement)


@asynccontextmanager
async def open_instance(config: ArpConfig, host: Host) -> AsyncGenerator[ArpAnnouncer]:
    """Open the announcer."""
    devices = Devices()
    with closing(devices):
        await devices.open()
        async with create_task_group() as tg:
            announcer = ArpAnnouncer(config, devices, tg, host)
            host.on_reconfigure(announcer.reconfigure)
            tg.start_soon(devices.run)
            tg.start_soon(announcer.run)
            try:
                yield announcer
            finally:
                announcer.close()
                tg.cancel_scope.cancel()


class ArpAnnouncer:
    """Announces addresses on the interfaces that they are on.

    :param tasks: the announcer's task group, which reads the sockets.
    """

    def __init__(self, config: ArpConfig, devices: Devices, tasks: TaskGroup, host: Host) -> None:
        self._config = config
        self._devices = devices
        self._marks = Marks(host)
        self._announced: dict[IPAddress, Announced] = {}
        # The tenure and the time of each address that `raise_all` has announced, until its task enters `announce`.
        self._announced_in_batch: dict[IPAddress, tuple[Tenure, float]] = {}
        self._prepared: dict[IPAddress, int] = {}  # the index of the interface that each is to be announced on
        self._required: set[IPAddress] = set()  # the prepared addresses for which this announcer is not optional
        self._timetable: Timetable[Announced] = Timetable()
        self._changed = Event()
        self._segments = Segments(
            tasks,
            lambda device: Segment(
                device, self._config.rate, self._on_claim, host.keep_open, is_interested=lambda: bool(self._announced)
            ),
        )
        self._other_interfaces = OtherDevices(devices, tasks, config.rate, host.keep_open)
        self._advice: dict[IPAddress, str] = {}  # warnings about addresses that are announced anyway
        self._bursts = Bursts(self._is_wanted)
        tasks.start_soon(self._bursts.run)
        self._stop_listening = devices.listen(self._on_event)
        self._conflict_count = 0
        self._record = host.record
        self._split_brain_at = -math.inf
        self._pauses = PauseWatch()
        self._unconfirmed = UnconfirmedTenures(self._release)

    def reconfigure(self, config: ArpConfig) -> bool:
        """Apply a changed configuration without withdrawing any address; see `Host.on_reconfigure`."""
        self._config = config
        for segment in self._segments.values():
            segment.set_rate(config.rate)
        for announced in self._announced.values():
            announced.schedule.set_timing(config.count, config.interval, config.refresh)
            announced.conflict.may_defend = config.on_conflict is OnConflict.DEFEND
            if announced.tenure not in self._bursts.silenced:
                self._timetable.set(announced, announced.due_at())
        self._changed.set()
        return True

    def status(self) -> Mapping[str, object]:
        """Return how often another machine claimed an address that is held here."""
        return {"conflicts": self._conflict_count}

    @property
    def skips_handover(self) -> bool:
        """Whether no address requires this announcer. The next version may then not open it, and must not await it."""
        return not self._required

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """Do nothing: neighbours remember the announcements; see `kubevip.abc.SupportsHandover`."""
        yield Handover

    def close(self) -> None:
        """Close all sockets."""
        self._stop_listening()
        self._other_interfaces.close()
        for segment in self._segments.values():
            segment.close()

    async def run(self) -> None:
        """Repeat announcements, and report the ends of conflicts, until cancelled."""
        await self._pauses.has_paused()  # the first reading
        while True:
            with move_on_at(self._timetable.next_at):
                await self._changed.wait()
            self._changed = Event()
            if self._timetable.next_at > current_time():
                continue
            if await self._pauses.has_paused() and self._announced:
                _logger.info("this machine was paused, or its clock was set: announcing waits for the election")
                for announced in self._announced.values():
                    self._unconfirmed.add(announced.tenure)
            for number, announced in enumerate(self._timetable.take_due(current_time()), start=1):
                await self._handle_due(announced)
                if number % CHUNK_SIZE == 0:
                    await sleep(PAUSE_SECONDS)

    @asynccontextmanager
    async def prepare(self, vip: VirtualIP) -> AsyncGenerator[None]:
        """Open the socket, watch the address and build the frames, so that a failover only sends finished bytes.

        :raises AnnounceError: when its interface cannot be used for that.
        """
        if await self._is_skipped(vip):
            yield
            return
        device, vip = await self._placed(vip)
        if not self._devices.machine().has_subnet_for(vip.address, device.name) and not _also_on(vip):
            self._advice[vip.address] = misplaced(await self._devices.machine_with_routes(), vip, device.name)
        segment = self._segment(vip, device)
        try:
            self._frames_of(vip, segment)
            self._prepared[vip.address] = device.ifindex
            if "arp" not in vip.optional_announcers:
                self._required.add(vip.address)
            yield
        finally:
            self._advice.pop(vip.address, None)
            segment.unwatch(vip.address)
            self._prepared.pop(vip.address, None)
            self._required.discard(vip.address)
            self._announced_in_batch.pop(vip.address, None)

    async def raise_all(self, led: Sequence[tuple[VirtualIP, Tenure]]) -> Collection[str]:
        """Announce the newly won addresses in one burst, and return their names; see `kubevip.abc.SupportsBatches`."""
        segment_at = cache(self._working_segment)
        marks_of = cache(self._marks.own)
        is_forwarding = cache(is_ipv6_router)
        burst: list[Announcement] = []
        for vip, tenure in led:
            segment = segment_at(self._prepared.get(vip.address, 0))
            if segment is not None:
                frames = _frames(vip.address, segment.device, marks_of(vip.group), is_forwarding)
                burst.append(Announcement(vip, tenure, segment, frames))
        refused = await self._bursts.send(burst)
        now = current_time()
        sent = [each for each in burst if each.vip.name not in refused]
        self._announced_in_batch.update({each.vip.address: (each.tenure, now) for each in sent})
        return {each.vip.name for each in sent}

    def _working_segment(self, index: int) -> Segment | None:
        device = self._devices.device(index)
        segment = self._segments.get(index) if device is not None and not device.trouble else None
        return segment if segment is not None and segment.is_open else None

    def _is_wanted(self, waiting: Announcement) -> bool:
        return waiting.vip.address in self._announced_in_batch or waiting.vip.address in self._announced

    async def silence_all(self, tenures: Collection[Tenure]) -> bool:
        """Repeat no announcement of these tenures; see `kubevip.abc.SupportsBatches`."""
        ended = set(tenures)
        self._bursts.silenced.update(ended)
        for announced in self._announced.values():
            if announced.tenure in ended:
                self._timetable.remove(announced)
        return True

    @asynccontextmanager
    async def announce(self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]) -> AsyncGenerator[None]:
        """Announce the address while the body runs; see `kubevip.abc.Announcer`.

        ARP and NDP cannot retract an announcement, so leaving the body only stops the repetitions.

        :raises AnnounceError: when its interface cannot be used for that.
        """
        if await self._is_skipped(vip):
            yield
            return
        device, vip = await self._placed(vip)
        segment = self._segments.get(device.ifindex)
        if segment is not None:
            await segment.catch_up()  # otherwise the previous holder's last frames would count as a conflict
        announced = Announced(
            vip=vip,
            tenure=tenure,
            report=report,
            segment=self._segment(vip, device),
            schedule=AnnouncementSchedule(
                self._config.count, self._config.interval, self._config.refresh, current_time()
            ),
            conflict=ConflictPolicy(may_defend=self._config.on_conflict is OnConflict.DEFEND),
        )
        self._announced[vip.address] = announced
        announced_in, announced_at = self._announced_in_batch.pop(vip.address, (None, 0.0))
        try:
            if announced_in is tenure:
                announced.schedule.sent(announced_at)
            else:
                await self._send(announced)
                _logger.log(
                    self._log_level, "announced vip=%s address=%s device=%s", vip.name, vip.address, device.name
                )
            self._timetable.set(announced, announced.due_at())
            self._changed.set()
            self._report_health(announced)
            self._other_interfaces.begin(vip.address, tenure, _also_on(vip), device, self._marks.own(vip.group))
            self._other_interfaces.announce(vip.address)
            yield
        finally:
            self._timetable.remove(announced)
            announced.segment.unwatch(vip.address)
            if self._announced.get(vip.address) is announced:
                del self._announced[vip.address]
                self._other_interfaces.end(vip.address)

    def change_options(self, vip: VirtualIP) -> bool:
        """Apply an edited `alsoOn`; see `kubevip.abc.SupportsOptions`."""
        announced = self._announced.get(vip.address)
        if announced is not None:
            device = announced.segment.device
            marks = self._marks.own(vip.group)
            self._other_interfaces.begin(vip.address, announced.tenure, _also_on(vip), device, marks)
            self._make_other_interfaces_due(announced)
        return not vip.address.is_link_local  # a link-local address is stored with its scope, so the lookup misses it

    async def _is_skipped(self, vip: VirtualIP) -> bool:
        """Return whether a virtual IP wants announcements only where they are possible, and its interface has none."""
        return "arp" in vip.optional_announcers and bool((await self._devices.find(vip)).unfit_for_arp)

    async def _placed(self, vip: VirtualIP) -> tuple[Device, VirtualIP]:
        """Return the interface of a virtual IP, and the virtual IP with the scope that its address has there."""
        device = await self._devices.find(vip)
        if device.unfit_for_arp:
            raise AnnounceError(explain_unfit(vip, device.unfit_for_arp))
        return device, placed(vip, device)

    @property
    def _log_level(self) -> int:
        return logging.DEBUG if len(self._prepared) > FEW else logging.INFO

    def _make_due(self, announced: Announced) -> None:
        """Make an address due at once, and wake `run`."""
        self._timetable.set(announced, current_time())
        self._changed.set()

    def _make_other_interfaces_due(self, announced: Announced) -> None:
        """Have `run` announce an address on its `alsoOn` interfaces, because `run` checks for a pause first."""
        announced.other_interfaces_due_at = current_time()
        self._make_due(announced)

    def _may_announce(self, announced: Announced) -> bool:
        """Return False after a suspected pause of this machine. Then `_release` makes the address due later."""
        if not announced.is_held_back:
            announced.is_held_back = self._unconfirmed.hold_back(announced.tenure, announced)
        return not announced.is_held_back

    def _release(self, announced: Announced) -> None:
        """Let an announcement go that waited for a lease renewal after a suspected pause of this machine."""
        announced.is_held_back = False
        if self._announced.get(announced.vip.address) is announced:
            self._make_due(announced)

    async def _handle_due(self, announced: Announced) -> None:
        """Do what is due for an address: end a conflict, report that the address is gone, or announce it again."""
        now = current_time()
        if announced.claimant and now >= announced.conflict.settled_at:
            announced.claimant = b""
        if now >= announced.report_gone_at:
            announced.report_gone_at = math.inf
            _logger.log(
                self._log_level,
                "gone vip=%s: %s has left its interface; it is announced again when it is back",
                announced.vip.name,
                announced.vip.address,
            )
        if now >= announced.other_interfaces_due_at and self._may_announce(announced):
            announced.other_interfaces_due_at = math.inf
            self._other_interfaces.announce(announced.vip.address)
        if now >= announced.schedule.due_at and not announced.is_gone and self._may_announce(announced):
            await self._send(announced)
        self._report_health(announced)
        if self._announced.get(announced.vip.address) is announced:
            self._timetable.set(announced, announced.due_at())

    async def _send(self, announced: Announced) -> None:
        """Send the frames of one announcement when the rate limit allows. Send nothing once the tenure is over."""
        vip = announced.vip
        segment = announced.segment
        frames = self._frames_of(vip, segment)
        delay = segment.delay(len(frames))
        if delay > 0:
            await sleep(delay)
        if announced.is_gone:  # it was removed during the wait; the schedule restarts when it is back
            return
        announced.send_error = ""
        for frame in frames:
            if announced.tenure.remaining_seconds <= 0:
                break
            try:
                segment.send(vip.address, frame)
            except OSError as error:
                if announced.send_error == "":
                    _logger.debug("not announced vip=%s device=%s: %s", vip.name, segment.device.name, error)
                announced.send_error = f"{vip.address} cannot be announced on {segment.device.name}: {error.strerror}"
        self._other_interfaces.announce(vip.address)
        announced.schedule.sent(current_time())

    def _frames_of(self, vip: VirtualIP, segment: Segment) -> tuple[bytes, ...]:
        return _frames(vip.address, segment.device, self._marks.own(vip.group), is_ipv6_router)

    def _segment(self, vip: VirtualIP, device: Device) -> Segment:
        """Return the segment that an interface leads to, opened, with the address watched."""
        try:
            segment = self._segments.opened(device)
            segment.watch(vip.address)
        except OSError as error:
            raise AnnounceError(
                f"virtual IP {vip.name}: no raw socket on {device.name}: {error.strerror} (CAP_NET_RAW is needed)"
            ) from error
        return segment

    def _on_claim(self, claim: Claim) -> None:
        """Handle a frame of another machine that claims a held address (RFC 5227 2.4), or asks for it."""
        announced = self._announced.get(claim.address)
        if announced is None or announced.tenure.remaining_seconds <= 0:
            return
        now = current_time()
        if claim.is_probe and HERE in claim.marks:  # a standby node's regular check, which the kernel answers
            return
        if claim.is_probe:
            announced.schedule.bring_forward(now)
            self._timetable.set(announced, announced.due_at())
            self._changed.set()
            return

        is_own = bool(self._devices.with_hardware_address(claim.hardware_address))
        if is_own and claim.address in self._other_interfaces:  # our own frame, from an `alsoOn` interface
            return
        if claim.marks and not is_own and self._marks.sender(announced.vip.group, claim.marks) is not Sender.STRANGER:
            self._unconfirmed.add(announced.tenure)  # the sender may have taken over from this node
            self._record_split_brain(announced.vip, claim, now)

        before = announced.conflict_text
        announced.conflict_text = self._describe_conflict(announced, claim)
        announced.claimant = claim.hardware_address
        should_log, defend = announced.conflict.note_claim(now)
        if not is_own:
            self._conflict_count += 1
        if should_log and not (is_own and announced.conflict_text == before):
            _logger.warning(
                "conflict vip=%s address=%s device=%s: %s",
                announced.vip.name,
                announced.vip.address,
                announced.segment.device.name,
                announced.conflict_text,
            )
        if defend and not is_own:
            announced.schedule.restart(now)
        self._make_due(announced)

    def _record_split_brain(self, vip: VirtualIP, claim: Claim, now: float) -> None:
        """Record that a member has announced a held address. One record stands for all addresses of an incident."""
        is_member = self._marks.sender(vip.group, claim.marks) is Sender.MEMBER
        if is_member and now >= self._split_brain_at + ConflictPolicy.QUIET_SECONDS:
            self._split_brain_at = now
            message = f"the member with {show(claim.hardware_address)} announced {vip.address} while this node held it"
            self._record(HistoryRow(kind="split-brain", message=message, groups=(vip.group,)))

    def _describe_conflict(self, announced: Announced, claim: Claim) -> str:
        """Describe the machine that claims an address too, with a remedy where one is known."""
        who = show(claim.hardware_address)
        own = self._devices.with_hardware_address(claim.hardware_address)
        if own:
            return (
                f"this machine answers for it on {own} ({who}) too, which is in the same network as "
                f"{announced.segment.device.name}: set net.ipv4.conf.all.arp_ignore=1"
            )
        if claim.marks and self._marks.sender(announced.vip.group, claim.marks) is Sender.MEMBER:
            return f"{who}, a member of this cluster, claims it too"
        return f"{who} claims it too"

    def _on_event(self, event: AddressEvent | Device | None) -> None:
        """Announce again after a link or an address came back, or a hardware address or an `alsoOn` link changed."""
        if isinstance(event, AddressEvent):
            announced = self._announced.get(event.address)
            if announced is not None and event.ifindex == announced.segment.device.ifindex:
                self._check_presence(announced)
            return
        for address in self._other_interfaces.follow_devices():
            self._make_other_interfaces_due(self._announced[address])
        for segment in tuple(self._segments.values()):
            known = segment.device
            if event is not None and event.ifindex != known.ifindex and event.name != known.name:
                continue
            device = self._devices.device(known.ifindex) or self._devices.device_named(known.name)
            if device is not None:
                self._follow(segment, device)
        for announced in self._announced.values():
            if announced.is_gone:
                self._check_presence(announced)

    def _check_presence(self, announced: Announced) -> None:
        """Check whether an address has left its interface, or is back on it."""
        if not self._devices.has(announced.segment.device.ifindex, announced.vip.address):
            if not announced.is_gone:
                announced.is_gone = True
                announced.report_gone_at = current_time() + _GONE_SECONDS
                self._make_due(announced)
        elif announced.is_gone or announced.send_error:
            announced.is_gone = False
            announced.report_gone_at = math.inf
            self._restart_schedule(announced)

    def _follow(self, segment: Segment, device: Device) -> None:
        """Apply a change of a segment's interface, and announce its addresses again if the neighbours need that."""
        old = segment.device
        on_segment = [announced for announced in self._announced.values() if announced.segment is segment]
        if old.ifindex == device.ifindex:
            segment.device = device
        else:  # another interface of that name
            for announced in on_segment:
                try:
                    announced.segment = self._segment(announced.vip, device)
                except AnnounceError as error:
                    announced.send_error = str(error)
        if device.trouble:
            return
        if old.trouble or old.hardware_address != device.hardware_address or old.ifindex != device.ifindex:
            for announced in on_segment:
                self._restart_schedule(announced)

    def _restart_schedule(self, announced: Announced) -> None:
        announced.schedule.restart(current_time())
        self._make_due(announced)

    def _report_health(self, announced: Announced) -> None:
        announced.report_health(self._advice.get(announced.vip.address, ""))


def _also_on(vip: VirtualIP) -> tuple[str, ...]:
    return next((it.also_on for it in vip.options.values() if isinstance(it, ArpOptions)), ())


def _frames(
    address: IPAddress, device: Device, marks: tuple[bytes, ...], is_forwarding: Callable[[str], bool]
) -> tuple[bytes, ...]:
    """Return the Ethernet frames that announce an address on an interface."""
    is_router = address.version == 6 and is_forwarding(device.name)
    return _announcement(address, device.hardware_address, is_router=is_router, marks=marks)
