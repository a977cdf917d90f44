"""Runs the VRRP election for one group of virtual IPs, between the state machine, the sockets and kubevip's core.

`Candidate.step` runs whenever a packet arrives, a timer expires, or the node's health changes. It passes received
advertisements to the `Router` (the state machine), sends this node's advertisement on each `Port` (one router ID on one
interface), and reports `Leading` or `Following` through the core's `Candidacy`.

A goodbye is an advertisement with priority 0. If this process crashes, the keeper blocks the addresses and sends the
goodbye that `_set_cleanup` stored.
"""

from __future__ import annotations

import itertools
import logging
import math
import zlib
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING

from anyio import CancelScope, create_task_group, current_time, get_cancelled_exc_class, sleep, sleep_forever

from kubevip import Cause, Following, Latest, Leading
from kubevip.status import HistoryRow
from kubevip_election_vrrp._network import neighbours, raw
from kubevip_election_vrrp._port import Port
from kubevip_election_vrrp._protocol.router import (
    GOODBYE,
    NO_ADDRESSES,
    OWNER,
    UPGRADED,
    PeerAdvertisement,
    Router,
    State,
    rank_of,
    weigh,
)

if TYPE_CHECKING:
    from kubevip import Candidacy, Host, IPAddress, VirtualIP
    from kubevip_election_vrrp._config import VrrpConfig
    from kubevip_election_vrrp._password import Password
    from kubevip_election_vrrp._port import Network

logger = logging.getLogger("kubevip.vrrp")

_TERMS = itertools.count(1)
_FIRST_CLEANUP_ORDER = 1000  # the goodbye runs after all other cleanup actions
#: The delay before the addresses are announced a second time after a split brain. The loser's last announcement may
#: still be in flight, and Linux ignores a second change within one second.
_ANNOUNCE_AGAIN_SECONDS = 1.1
#: A new holder advertises before it probes. If it then leaves the addresses alone, it offers the group within this
#: time. Its next advertisement, one interval later, says that it has no addresses.
_CONFIRM_SPLIT_BRAIN_SECONDS = 1.0


class Candidate:
    """This node as a candidate for one group. Call `wake` after changing `config` or `is_cut_off`."""

    def __init__(
        self, candidacy: Candidacy, config: VrrpConfig, password: Password, host: Host, network: Network
    ) -> None:
        routers = config.routers_of(candidacy.group)
        self.config = config
        self.is_cut_off = False
        """Whether the configured gateway does not answer, which makes this node unfit."""
        self.listens_until = -math.inf
        """Until this time the node only listens, even if it hears no holder."""
        self.ports = [Port(router, config, password, network) for router in routers]
        self.router = Router(
            version=config.version,
            interval_seconds=config.interval_seconds,
            fail_back_seconds=candidacy.placement.fail_back_seconds,
            now=current_time(),
        )
        self._candidacy = candidacy
        self._host = host
        self._network = network
        self._max_added = 0  # the highest sum of check weights so far, which a healthy peer probably has
        self.effective_priority = 0
        """The priority after the weights, also while the node is unfit and advertises a lower one."""
        self._vips: tuple[VirtualIP, ...] = ()
        self._reported: Leading | Following = Following()
        self._timer = CancelScope()
        self._split_brains = Latest(0)
        self._unconfirmed: dict[str, float] = {}  # when to record each second holder, unless it only probes
        self._read_at = -math.inf  # when the sockets were last read
        # At the last advertisement: this node had all addresses, and heard no second holder.
        self._is_sole_holder = False
        self._has_all_up_since = math.inf
        self._cleanup_payload: bytes | None = b""  # unknown: the process before this one may have left one
        self._cleanup_order = _FIRST_CLEANUP_ORDER + zlib.crc32(candidacy.group.encode())  # the same after an upgrade

    async def run(self, held_until: float) -> None:
        """Take part in the election until cancelled. A holder then sends a goodbye; its addresses no longer answer.

        After a crash, the keeper blocks the addresses, and then sends the goodbye.

        :param held_until: the process before this one has asked the backups to wait until then.
        """
        with ExitStack() as stack:
            stack.callback(self._set_cleanup, None)
            self._follow_vips()
            for port in self.ports:
                stack.callback(port.close)
                await port.open()
            candidacy = self._candidacy
            for cell in (candidacy.fitness, candidacy.fitness_without_checks, candidacy.weights, candidacy.is_drained):
                stack.callback(cell.follow(lambda _: self.wake()))
            if held_until > current_time():
                self.router.resume(held_until, current_time())
            try:
                async with create_task_group() as tg:
                    for port in self.ports:
                        tg.start_soon(port.run, self.step)
                        tg.start_soon(port.shorten_delays)
                    tg.start_soon(self._announce_after_split_brain)
                    while True:
                        self.step()
                        with CancelScope(deadline=self.router.due) as self._timer:
                            await sleep_forever()
            except get_cancelled_exc_class():
                if self.router.state is State.HOLDER:
                    is_planned = candidacy.may_lead()  # otherwise a failed check has ended the candidacy
                    self._send(
                        GOODBYE, self.config.interval_seconds, is_silenced=self._is_sole_holder, is_planned=is_planned
                    )
                raise

    @property
    def is_too_quick(self) -> bool:
        """Whether a backup may take over before this node has withdrawn, which matters without nftables."""
        return self._candidacy.soonest_probed_takeover() > 3 * self.config.interval_seconds

    def is_listening(self, now: float) -> bool:
        """Return whether the node waits for its `startupDelay`, after its start or after a link has returned."""
        return now < self.listens_until or any(now < port.listens_until for port in self.ports)

    def wake(self) -> None:
        """Wake `run`, which calls `step`."""
        self._timer.cancel()

    def step(self) -> None:
        """Bring the router up to date, send its advertisement, and report to the core."""
        now = current_time()
        router = self.router
        self._follow_vips()
        self._update_rank(now)
        router.set_link(all([port.is_up() for port in self.ports]), now)
        router.has_addresses = self._candidacy.has_all_up()
        self._receive(now)
        router.may_hold = self._candidacy.may_lead() and not self.is_listening(now)
        priority = router.tick(now)
        if router.state is not State.HOLDER:
            self._report_following()
        if priority is not None and not self._send(priority, router.interval_at(now)):
            router.set_link(False, now)
            self._report_following()
        elif priority is not None and router.state is State.HOLDER:
            self._report_leading(now)
        if router.split_brains != self._split_brains.value:
            self._split_brains.set(router.split_brains)
            self._note_second_holder(now)
        self._record_split_brains(now)
        has_all_up = router.state is State.HOLDER and self._candidacy.has_all_up()
        self._has_all_up_since = min(self._has_all_up_since, now) if has_all_up else math.inf
        self._timer.deadline = router.due

    def _note_second_holder(self, now: float) -> None:
        """Note the second holder that this node has just heard, if both nodes may have had the addresses."""
        other = self.router.second_holder
        if other is None or other.priority == NO_ADDRESSES:
            return
        # The previous holder advertises once more after this node has preempted it.
        if now > self._has_all_up_since + other.interval_seconds:
            self._unconfirmed.setdefault(other.sender, now + _CONFIRM_SPLIT_BRAIN_SECONDS + other.interval_seconds)

    def _record_split_brains(self, now: float) -> None:
        """Record each second holder that has not said in time that it has no addresses."""
        group = self._candidacy.group
        for sender in [sender for sender, due in self._unconfirmed.items() if now >= due]:
            del self._unconfirmed[sender]
            message = (
                f"{sender} and {self._host.node_name} both held group {group}, until they received each other's "
                "advertisements"
            )
            logger.warning("split brain: %s", message)
            self._host.record(HistoryRow(kind="split-brain", message=message, groups=(group,), member=sender))

    def _receive(self, now: float) -> None:
        """Pass the advertisements that have come to the router."""
        # A goodbye may have waited in the socket while this process hung. It is only known to be newer than the
        # previous read.
        read_before = self._read_at
        self._read_at = now
        for port in self.ports:
            for source, advertisement in port.receive():
                # The first router alone breaks ties: each of two nodes may have the higher address on one interface.
                wins_tie = port is self.ports[0] and port.site is not None and source.packed > port.site.source.packed
                is_silenced = advertisement.is_silenced and not self._hears_mismatch()
                # The holder keeps its name through an edit of `members`, because a new name would mean a failover.
                holder = self.router.holder
                heard = PeerAdvertisement(
                    sender=holder.sender if holder and holder.source == source.packed else self._name_of(source),
                    source=source.packed,
                    priority=advertisement.priority,
                    interval_seconds=advertisement.interval_seconds,
                    wins_tie=wins_tie,
                    silenced_after=read_before if is_silenced else -math.inf,
                    is_planned=advertisement.is_planned,
                )
                self.router.hear(heard, now)
                if heard.priority == NO_ADDRESSES:
                    self._unconfirmed.pop(heard.sender, None)

    def _hears_mismatch(self) -> bool:
        return any(port.hears_mismatch for port in self.ports)

    def _follow_vips(self) -> None:
        """Pass the group's current virtual IPs to the ports, whose advertisements list them."""
        vips = tuple(self._candidacy.vips())
        if vips and vips != self._vips:  # a group that is being removed says goodbye with its last addresses
            self._vips = vips
            for port in self.ports:
                port.set_vips(vips)

    def _update_rank(self, now: float) -> None:
        """Compute the priority to advertise from the configuration, the checks' weights and the node's fitness."""
        config = self.config
        candidacy = self._candidacy
        fitness = candidacy.fitness.value
        added = candidacy.weights.value
        self._max_added = max(self._max_added, added)
        self._update_other_priorities()
        priority = config.priority_of_node(self._host.node_name, candidacy.placement.prefer)
        self.effective_priority = weigh(priority, weight=config.weight, passes_checks=fitness > 0, added=added)
        if self.is_cut_off or candidacy.is_drained.value:
            fitness = 0
        elif config.weight and not fitness:  # the weight replaces the checks, but no other failure
            fitness = candidacy.fitness_without_checks.value
        self.router.set_rank(rank_of(self.effective_priority, fitness), now)

    def _update_other_priorities(self) -> None:
        """Tell the router which priorities the other nodes advertise while they are fit."""
        config = self.config
        prefer = self._candidacy.placement.prefer
        own = config.member(self._host.node_name)
        weigh_when_fit = partial(weigh, weight=config.weight, added=self._max_added)
        others = None
        if own is not None:
            others = tuple(weigh_when_fit(config.priority_of(it, prefer)) for it in config.members if it is not own)
        self.router.other_priorities = others
        if prefer and not config.members:  # the nodes share one file, so an unnamed node has the election's priority
            self.router.min_fit_priority = weigh_when_fit(config.priority)
        else:
            self.router.min_fit_priority = min(others or (OWNER,))

    def _name_of(self, source: IPAddress) -> str:
        """Return the name of the member that sends from an address; the address itself if that is not known."""
        others = [it for it in self.config.members if not it.is_node(self._host.node_name)]
        if len(others) == 1 and len(self.config.members) == 2 and others[0].address is None:
            return others[0].name
        return next((it.name for it in others if it.address == source), str(source))

    def _send(
        self, priority: int, interval_seconds: float, *, is_silenced: bool = False, is_planned: bool = False
    ) -> bool:
        is_planned |= priority == GOODBYE and self._candidacy.is_drained.value
        sent = [
            port.send(priority, interval_seconds, is_silenced=is_silenced, is_planned=is_planned) for port in self.ports
        ]
        return all(sent)

    def _report_following(self) -> None:
        # Yielding to another holder is not a fault, although it leaves no time to withdraw the addresses first.
        holder = self.router.holder
        following = Following() if holder is None else Following(leader=holder.sender, valid_until=current_time())
        if following != self._reported:
            self._reported = following
            self._candidacy.report(following)
            self._set_cleanup(None)

    def _report_leading(self, now: float) -> None:
        """Report to the core that this node holds the group, and store the goodbye for the keeper."""
        failover = self.router.failover
        before = self._reported
        if isinstance(before, Leading) and now < before.valid_until:
            term = before.term
            cause = before.cause
            needs_probes = True
        else:
            cause = Cause(
                kind=failover.kind,
                why=failover.why,
                silent_since=failover.silent_since,
                stood_at=now,
                may_be_fault=failover.may_be_fault,
            )
            term = next(_TERMS)
            needs_probes = failover is not UPGRADED
        self._reported = Leading(
            term=term,
            valid_until=self.router.valid_until,
            cause=cause,
            needs_probes=needs_probes,
            vacant_until=failover.vacant_until,
        )
        self._candidacy.report(self._reported)

        # A holder that never got an address, for example because it was in use, cannot promise that nobody answers for
        # it.
        has_second_holder = self.router.has_second_holder(now) or self._hears_mismatch()
        self._is_sole_holder = self.router.rank.is_fit and self._candidacy.has_all_up() and not has_second_holder
        goodbyes = (
            (port.site.device, it.source.packed, it.destination.packed, it.payload)
            for port in self.ports
            for it in port.make_packets(GOODBYE, self.config.interval_seconds, is_silenced=self._is_sole_holder)
            if port.site is not None
        )
        self._set_cleanup(raw.make_will(goodbyes))

    def _set_cleanup(self, payload: bytes | None) -> None:
        if payload != self._cleanup_payload:
            self._cleanup_payload = payload
            self._host.will(self._cleanup_order, raw.WILL_FUNCTION, payload)

    def _holds(self) -> bool:
        return self.router.state is State.HOLDER and current_time() < self.router.valid_until

    async def _announce_after_split_brain(self) -> None:
        """Announce the addresses again after a split brain, because clients may have learned the other MAC address."""
        seen = self._split_brains.value
        while True:
            seen = await self._split_brains.wait_for_change(seen)
            for _ in range(2):
                machine = await self._network.read_machine()
                held = [
                    (device, vip.address)
                    for vip in self._vips
                    if "arp" in vip.announcers
                    and (device := machine.device_of(vip.address))  # unassigned while another machine has it
                    and device == machine.device_for(vip.address, vip.interface)
                ]
                try:
                    if held:
                        await neighbours.announce(held, self._holds)
                except OSError as error:
                    logger.warning("group %s is not announced again: %s", self._candidacy.group, error.strerror)
                await sleep(_ANNOUNCE_AGAIN_SECONDS)
