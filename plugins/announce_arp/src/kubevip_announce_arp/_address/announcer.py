"""The announcer "address": the plugin that assigns a virtual IP to a network interface while this node holds it.

The core of kubevip calls the announcer in this order:

1. `prepare`, on every node that could hold the address: puts the address into the closed fence.
2. `raise_all`, when a tenure begins: assigns many addresses in one batch.
3. `announce`, in one task for each address: keeps the address assigned, and removes it when the task leaves.
4. `silence_all`, when tenures end: closes the fence for all their addresses at once.

This module decides *whether* an address may be added: it must have no other owner, on this machine or on the network.
The reconciler (`assigning/reconciler.py`) then adds, renews and removes the address.
"""

from __future__ import annotations

import logging
from contextlib import asynccontextmanager, nullcontext
from typing import TYPE_CHECKING

from anyio import CancelScope, Lock, create_task_group, current_time, sleep
from attrs import define

from kubevip import Backoff, Handover, Health, Level, Notes
from kubevip.errors import AddressInUse, AnnounceError
from kubevip.status import number, text
from kubevip_announce_arp._address.assigning.addresses import Placement
from kubevip_announce_arp._address.assigning.held import Held, State
from kubevip_announce_arp._address.assigning.kernel import Cause
from kubevip_announce_arp._address.clients import ClientList
from kubevip_announce_arp._address.local_conflicts import LocalConflicts
from kubevip_announce_arp._address.lost import LostAddresses
from kubevip_announce_arp._address.order import AddressOrder
from kubevip_announce_arp._address.parked import IPVS_DEVICE, ParkedAddresses
from kubevip_announce_arp._address.standby import StandbyWatch
from kubevip_announce_arp._address.yielding import yield_to_second_holders
from kubevip_announce_arp._config import UNFENCED_FAILOVER_SECONDS, UNFENCED_WITHDRAWAL_SECONDS
from kubevip_announce_arp._netlink.devices import placed
from kubevip_announce_arp._sizes import BATCH, FEW

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Sequence

    from kubevip import Host, IPAddress, Latest, Tenure, VirtualIP
    from kubevip_announce_arp._address.assigning.reconciler import AddressReconciler
    from kubevip_announce_arp._address.conflict_probe import ConflictProbe
    from kubevip_announce_arp._address.local_conflicts import OtherInstances
    from kubevip_announce_arp._address.watch.network_watch import NetworkWatch
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_netfilter.devices import AddressEvent, Device


@define(eq=False)
class _Prepared:
    """An address that is prepared for a failover: its placement, and the result of its last batch."""

    place: Placement
    deferred_in: Tenure | None = None
    """The tenure in which `raise_all` skipped the address. The next call in that tenure probes for it."""
    refusal: tuple[Tenure, AnnounceError] | None = None
    """The error from the probes in a tenure, kept until `announce` raises it."""


#: A virtual IP that is to be put on an interface in a tenure.
_Addition = tuple["VirtualIP", "Tenure", "Device", _Prepared]

_logger = logging.getLogger("kubevip.address")

_FIRST_PAUSE_SECONDS = 0.01
_ADD_SECONDS = 1.0  # how long to retry adding an address whose attempts keep being late
_MAX_PROBE_PAUSE_SECONDS = 0.5  # the longest pause between probes for an address that another machine still answers for
ADOPTION_SECONDS = 30  # an adopted address is removed after this time, unless this node holds it
_FORMAT_WITH_PREFIXES = 3  # a version that does not read this handover format knows only host addresses


class AddressAnnouncer:
    """Assigns virtual IPs to interfaces, after checking that they are free.

    :param reconciler: adds, renews and removes the addresses; `run` runs it.
    :param conflict_probe: asks the network whether another machine has a new address; None: there are no probes.
    :param watch: checks the links and the other holders; None: these checks are off.
    :param find_instances: as in `LocalConflicts`.
    :param silenced: addresses that the previous process fenced, and that another program keeps on this machine
        (see `parked.py`).
    :param left: addresses that the previous process had.
    :param tells_clients: whether to list connections for the next holder, and to notify the clients of the previous
        holder (see `clients.py`).
    """

    def __init__(
        self,
        *,
        host: Host,
        devices: Devices,
        reconciler: AddressReconciler,
        conflict_probe: ConflictProbe | None,
        find_instances: Callable[[Collection[IPAddress]], OtherInstances],
        watch: NetworkWatch | None = None,
        silenced: Collection[IPAddress] = (),
        left: Collection[IPAddress] = (),
        tells_clients: bool = True,
    ) -> None:
        self._devices = devices
        self._reconciler = reconciler
        self._owned_addresses = reconciler.owned_addresses
        self._local_conflicts = LocalConflicts(devices, self._owned_addresses, find_instances)
        self._parked = ParkedAddresses(devices, self._reconciler.fence_members, self._owned_addresses.owns)
        self._parked.check_addresses(silenced)
        self._standby = StandbyWatch(devices, self._listen_on)
        self._order = AddressOrder(self.owns, self._reconciler.is_holding_on, self._reconciler.move_to_end)
        self._conflict_probe = conflict_probe
        self._watch = watch
        self._adding = Lock(fast_acquire=True)
        self._rng = host.rng
        self._prepared: dict[IPAddress, _Prepared] = {}
        self.lost = LostAddresses(devices, self.owns, left)
        self._clients = ClientList(
            host.notes if tells_clients else Notes(),
            self._reconciler.list_held,
            lambda: devices.device_named(IPVS_DEVICE) is not None,
            self._parked.has_any,
        )
        self._is_stopping = False
        self._successor_knows_prefixes = False

    def status(self) -> Mapping[str, object]:
        """Return the fence's state, the addresses with no known holder, and how many connections other nodes listed."""
        unheard = self._conflict_probe.unheard() if self._conflict_probe is not None else ()
        state = self._reconciler.fence
        fence = {"fence": str(state), "unfenced": state.problem, "late_renewals": state.late_renewals}
        return {**fence, "unheard": unheard, "listed_connections": self._clients.count_heard()}

    @property
    def soonest_takeover_seconds(self) -> float:
        """How long after the last renewal no other node may take over; see `kubevip.abc.SupportsTakeover`."""
        return UNFENCED_FAILOVER_SECONDS if self._reconciler.fence.unfenced else 0.0

    @property
    def soonest_probed_takeover_seconds(self) -> float:
        """The same if the next holder probes first; see `kubevip.Candidacy.soonest_probed_takeover`."""
        return UNFENCED_WITHDRAWAL_SECONDS if self._reconciler.fence.unfenced else 0.0

    @property
    def max_start_seconds(self) -> float:
        """The time that the probes for a new address take; see `kubevip.abc.SupportsSlowStart`."""
        return 0.0 if self._conflict_probe is None else self._conflict_probe.max_seconds

    async def run(self) -> None:
        """Carry out the requested changes in the kernel, and repair them, until cancelled."""
        listeners = (self._local_conflicts, self._parked, self._standby, self._order)
        stop_listening = [self._devices.listen(it.on_event) for it in listeners]
        try:
            async with create_task_group() as tg:
                tg.start_soon(self._local_conflicts.run)
                tg.start_soon(self._owned_addresses.run)
                tg.start_soon(self._standby.run)
                tg.start_soon(self._order.run)
                tg.start_soon(self._clients.run)
                if self._conflict_probe is not None:
                    parts = self._devices, self._reconciler, self._conflict_probe, self._local_conflicts
                    tg.start_soon(yield_to_second_holders, *parts)
                await self._reconciler.run()
        finally:
            for stop in stop_listening:
                stop()

    async def relieve(self) -> None:
        """Note that this node is stopping, so its addresses will not come back; see `kubevip.abc.SupportsRelief`."""
        self._is_stopping = True

    async def request(self, verb: str, args: Mapping[str, object]) -> object:
        """Answer the requests "look" and "retry" of `kubevip move`; see `kubevip.abc.SupportsRequests`."""
        if verb not in ("look", "retry") or self._watch is None:
            raise AnnounceError(f"unknown request {verb!r}")
        if verb == "retry":
            return self._watch.retry_links(text(args, "group"))
        return self._watch.list_answers(text(args, "group"), number(args, "since"))

    def _listen_on(self, vip: VirtualIP, device: Device) -> None:
        if self._conflict_probe is not None and not (vip.is_routed or device.unfit_for_arp):
            self._conflict_probe.listen_on(vip, device)

    def end_outage(self, vip: VirtualIP, presumed_start: float | None) -> float | None:
        """Return when an address that has just come up had stopped answering; see `kubevip.abc.SupportsOutages`."""
        return presumed_start if self._watch is None else self._watch.end_outage(vip.address, presumed_start)

    def has_answered(self, vip: VirtualIP, since: float) -> bool | None:
        """Return whether another node has answered for an address lately; see `kubevip.abc.SupportsOutages`."""
        return None if self._watch is None else self._watch.has_answered(vip.address, since)

    def owns(self, entry: AddressEvent) -> bool:
        """Return whether this instance added the address that a kernel event or listing describes."""
        return self._owned_addresses.owns(entry)

    def note_successor_formats(self, formats: Collection[int]) -> None:
        """Record which handover formats the next version reads. The core calls this before `hand_over`."""
        self._successor_knows_prefixes = _FORMAT_WITH_PREFIXES in formats

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """Keep addresses and fence for `seconds` without this process; see `kubevip.abc.SupportsHandover`."""
        async with self._reconciler.paused_for_upgrade(seconds, keeps_prefixes=self._successor_knows_prefixes) as state:
            yield lambda: Handover(state=state)

    def adopt(self, places: Collection[Placement]) -> None:
        """Take over the addresses that the previous process left assigned in an upgrade."""
        self._reconciler.adopt(places)
        for place in places:
            if self._conflict_probe is not None:
                self._conflict_probe.record_announcement(place.address)

    async def remove_unused(self, places: Collection[Placement]) -> None:
        """Wait a while, then remove the adopted addresses that this node does not hold."""
        await sleep(ADOPTION_SECONDS)
        self._reconciler.remove_adopted(places)

    @asynccontextmanager
    async def prepare(self, vip: VirtualIP) -> AsyncGenerator[Latest[Health]]:
        """Fence the address, and record that this instance is to own it, so that a failover has less to do.

        An address that another program on this machine already has is refused. If another program gets the address
        later, or this node yields it to a second holder, the body is cancelled. The yielded health says whether the
        interface could carry the address now.

        :raises AnnounceError: when the address has no interface, or has another owner.
        """
        device = await self._devices.find(vip)
        vip = placed(vip, device)
        place = self._place(vip, vip.group, device)
        async with self._local_conflicts.cancel_on_conflict(vip):
            await self._owned_addresses.record(place)
            following = (
                self._conflict_probe.following(vip, device) if self._conflict_probe is not None else nullcontext()
            )
            fencing = self._reconciler.fence_members.fencing(place.fence_member)
            with following, self._parked.watching(vip.address), fencing as fenced:
                if self._local_conflicts.has_other_instances:  # another may have begun to fence it just now
                    await fenced.wait()
                    await self._local_conflicts.refuse_if_in_other_instance(vip)
                self._reconciler.kernel.prepare(place)
                self._prepared[vip.address] = _Prepared(place)
                try:
                    with self._standby.watching(vip, device) as local:
                        watching = self._watch.watching(vip, device, local) if self._watch else nullcontext(local)
                        with watching as standby_health:
                            yield standby_health
                finally:
                    self._prepared.pop(vip.address, None)
                    self._reconciler.abandon(vip)

    @asynccontextmanager
    async def announce(self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]) -> AsyncGenerator[None]:
        """Hold the address on its interface while the body runs; see `kubevip.abc.Announcer`.

        An address that `raise_all` skipped is added on its own, and a failure then raises an error.

        :raises AnnounceError: when the address has no interface, is there already, or has another owner.
        """
        held = self._reconciler.find_adding(vip.address)
        if held is None or held.tenure is not tenure:
            device = await self._devices.find(vip)
            vip = placed(vip, device)
            self._local_conflicts.refuse_if_on_interface(vip)
            await self._probe_network(vip, tenure, device, report)
            held = Held(vip, tenure, self._place(vip, tenure.group, device))
        was_entered = False
        try:
            if held.problem:
                await self._add_alone(held)
            if self._conflict_probe is not None:
                self._conflict_probe.record_announcement(vip.address)
            self._reconciler.enter(held, report)
            self._clients.note_added(vip.address, tenure)
            was_entered = True
            yield
        finally:
            # This takes at most a second, or without a fence at most the address's lifetime.
            with CancelScope(shield=True):
                await self.lost.end_leaving(self._reconciler.holds)
                await self._reconciler.withdraw(held)
            if held.problem:  # the fence blocks the address until its lifetime runs out
                _logger.error("not withdrawn vip=%s address=%s: %s", vip.name, vip.address, held.problem)
            elif was_entered:
                self._log("withdrawn vip=%s address=%s device=%s", vip.name, vip.address, held.place.device)

    async def raise_all(self, led: Sequence[tuple[VirtualIP, Tenure]]) -> Collection[str]:
        """Assign all free addresses of `led`, and return their names; see `kubevip.abc.SupportsBatches`.

        The first call in a tenure skips the addresses that need probes, so that they do not delay the other addresses.

        :param led: the virtual IPs that this node has just won, each with its tenure.
        """
        free = list[_Addition]()
        to_probe = list[_Addition]()
        for vip, tenure in led:
            prepared = self._prepared.get(vip.address)
            if prepared is None:
                continue
            device = self._devices.device(prepared.place.index)
            if device is None or device.trouble:
                continue
            if self._conflict_probe is None or not self._conflict_probe.needs_probe(vip, tenure, device):
                free.append((vip, tenure, device, prepared))
            elif prepared.deferred_in is not tenure:
                prepared.deferred_in = tenure
            elif self._is_free(vip):
                to_probe.append((vip, tenure, device, prepared))

        if to_probe and self._conflict_probe is not None:
            refused = await self._conflict_probe.ask((vip, tenure, device) for vip, tenure, device, _ in to_probe)
            for vip, tenure, device, prepared in to_probe:
                if vip.address in refused:
                    prepared.refusal = tenure, refused[vip.address]
                else:
                    free.append((vip, tenure, device, prepared))

        added: set[str] = set()
        while free:
            async with self._adding:
                batch = free[:BATCH]
                free = free[BATCH:]
                added.update(await self._add_free(batch))
            # Record the addresses now. Otherwise a lease that expires at this moment would cause new probes.
            if to_probe and self._conflict_probe is not None:
                for address in [vip.address for vip, *_ in batch if vip.name in added]:
                    self._conflict_probe.record_announcement(address)
        return added

    async def _add_free(self, free: Sequence[_Addition]) -> Collection[str]:
        """Add the addresses that are still wanted, and that no other program on this machine has."""
        batch = [
            Held(vip, tenure, self._place(vip, tenure.group, device, prepared.place))
            for vip, tenure, device, prepared in free
            if self._prepared.get(vip.address) is prepared and self._is_free(vip)
        ]
        await self._reconciler.add_batch(batch)
        for held in batch:
            if held.problem:
                self._reconciler.abandon(held.vip)
            else:
                self._clients.note_added(held.vip.address, held.tenure)
        return [held.vip.name for held in batch if not held.problem]

    async def _add_alone(self, held: Held) -> None:
        """Add one address. If the attempt was late and this node still holds the group, retry for a while.

        Being late does not make this node unfit: a busy machine is late once, and in time at the next renewal.

        :raises AnnounceError: when the address could not be added. If only its link is down, the address is held
            instead, and added when the link is up.
        """
        vip = held.vip
        tenure = held.tenure
        give_up_at = current_time() + _ADD_SECONDS
        while True:
            await self._reconciler.add_batch([held])
            is_late = held.problem is not None and held.problem.cause is Cause.LATE and held.state is State.ADDING
            if not is_late or current_time() >= give_up_at or tenure.remaining_seconds <= 0:
                break
            await sleep(_FIRST_PAUSE_SECONDS)
        if held.problem and not self._reconciler.is_link_down(held):
            raise AnnounceError(f"virtual IP {vip.name}: {vip.address}: {held.problem}")
        self._log(
            "assigned vip=%s address=%s device=%s group=%s", vip.name, vip.address, held.place.device, tenure.group
        )

    def _place(self, vip: VirtualIP, group: str, device: Device, place: Placement | None = None) -> Placement:
        """Return where and how to assign an address now.

        :param place: the placement that `prepare` computed; it is reused if it is still correct.
        """
        if place is None or (place.group, place.device) != (group, device.name):
            place = Placement(address=vip.address, group=group, index=device.ifindex, device=device.name)
        return place if vip.prefix_length is None else place.with_subnet(vip.subnet, self._devices)

    async def silence_all(self, tenures: Collection[Tenure]) -> bool:
        """Close the fence for all these tenures; see `kubevip.abc.SupportsBatches`.

        The addresses stay assigned until each task leaves `announce`, so that their connections can still be reset.
        Without a fence they are removed now.
        """
        # After an expired tenure the address may come back to this node, so its connections are kept for now.
        given_away = {it for it in tenures if self._is_stopping or it.remaining_seconds > 0}
        leaving = self._reconciler.list_held(given_away) if given_away else ()
        is_silent = await self._reconciler.silence(tenures)
        self.lost.leaving.extend(leaving)
        return is_silent

    async def _probe_network(
        self, vip: VirtualIP, tenure: Tenure, device: Device, report: Callable[[Health], None]
    ) -> None:
        """Return once no other machine answers for the address.

        A tenure that `needs_probes` waits for that at once. Any other tenure first gets an error, so that the core
        reports the failure, and waits only at its next attempt.

        :raises AnnounceError: when probes cannot be sent, or at that first refusal.
        """
        in_use = self._conflict_probe.in_use if self._conflict_probe is not None else None
        if in_use is not None and (reason := in_use.why_refused(vip.address, tenure)):
            report(Health(level=Level.FAILED, reason=reason, is_in_use=True))
            await in_use.wait_until_free(vip, tenure, device)
            report(Health())
            return
        pauses = Backoff(_FIRST_PAUSE_SECONDS, _MAX_PROBE_PAUSE_SECONDS)
        is_reported = False
        while refusal := await self._refusal(vip, tenure, device):
            if not (tenure.needs_probes and isinstance(refusal, AddressInUse)):
                if in_use is not None and isinstance(refusal, AddressInUse):
                    in_use.note(vip.address, tenure, refusal)
                raise refusal
            if (
                not is_reported and pauses.next_seconds >= _MAX_PROBE_PAUSE_SECONDS
            ):  # a preempted holder has stopped by now
                is_reported = True
                reason = f"{refusal}. If that is a peer: a firewall or its settings keep it out of this election"
                _logger.warning("%s", reason)
                report(Health(level=Level.FAILED, reason=reason, is_in_use=True))
            await sleep(pauses.next(self._rng.random()))
        if is_reported:
            report(Health())

    async def _refusal(self, vip: VirtualIP, tenure: Tenure, device: Device) -> AnnounceError | None:
        """Probe for an address. Return why this node cannot have it, or None if it is free."""
        prepared = self._prepared.get(vip.address)
        if prepared is not None and prepared.refusal is not None:
            asked_in, refusal = prepared.refusal
            prepared.refusal = None
            if asked_in is tenure:
                return refusal
        if self._conflict_probe is None:
            return None
        return (await self._conflict_probe.ask([(vip, tenure, device)])).get(vip.address)

    def _log(self, message: str, *arguments: object) -> None:
        """Log a line about one address, at the level DEBUG if many addresses would flood the log."""
        _logger.log(logging.DEBUG if len(self._prepared) > FEW else logging.INFO, message, *arguments)

    def _is_free(self, vip: VirtualIP) -> bool:
        """Return whether an address is neither held nor on an interface of this machine."""
        if self._reconciler.holds(vip.address):
            return False
        try:
            self._local_conflicts.refuse_if_on_interface(vip)
        except AnnounceError:
            return False
        return True
