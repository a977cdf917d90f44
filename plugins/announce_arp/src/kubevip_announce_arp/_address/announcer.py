"""The announcer "address": virtual IPs on devices, behind a fence, for as long as their tenure lasts.

This module decides *whether* an address may be raised: no other owner has it, on this machine or on the network. The
reconciler raises it, keeps it and takes it off, and its states are explained there (`_upkeep/reconciler.py`).
"""

from __future__ import annotations

import logging
from contextlib import asynccontextmanager, nullcontext
from typing import TYPE_CHECKING

from anyio import CancelScope, Lock, create_task_group, current_time, sleep
from attrs import define

from kubevip import Backoff, Handover, Health, Level, Notes
from kubevip.errors import AddressInUse, AnnounceError
from kubevip_announce_arp._address.clients import ClientList
from kubevip_announce_arp._address.local_conflicts import LocalConflicts
from kubevip_announce_arp._address.lost import LostAddresses
from kubevip_announce_arp._address.order import AddressOrder
from kubevip_announce_arp._address.parked import IPVS_DEVICE, ParkedAddresses
from kubevip_announce_arp._address.standby import StandbyWatch
from kubevip_announce_arp._config import UNFENCED_TAKEOVER_SECONDS
from kubevip_announce_arp._netlink.devices import placed
from kubevip_announce_arp._sizes import BATCH, FEW
from kubevip_announce_arp._upkeep.addresses import Place
from kubevip_announce_arp._upkeep.held import Held, State
from kubevip_announce_arp._upkeep.kernel import OVER, SHUT
from kubevip_announce_arp._upkeep.owned import OwnedAddresses
from kubevip_announce_arp._upkeep.reconciler import AddressReconciler

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Sequence

    from kubevip import Host, IPAddress, Latest, Tenure, VirtualIP
    from kubevip_announce_arp._address.conflict_probe import ConflictProbe
    from kubevip_announce_arp._address.local_conflicts import OtherInstances
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_announce_arp._upkeep.kernel import Kernel
    from kubevip_netfilter.devices import AddressEvent, Device


@define(eq=False)
class _Prepared:
    """A prepared address: its place, and the findings of its last batch."""

    place: Place
    deferred_in: Tenure | None = None
    """The tenure in which `raise_all` left the address out, so that the next call probes for it."""
    refusal: tuple[Tenure, AnnounceError] | None = None
    """The network's answer in a tenure, until `announce` raises it."""


#: A virtual IP that is to be put on a device in a tenure.
_Raising = tuple["VirtualIP", "Tenure", "Device", _Prepared]

_logger = logging.getLogger("kubevip.address")

_FIRST_PAUSE_SECONDS = 0.01
_RAISE_SECONDS = 1.0  # how long to try to put an address up that came too late each time
_ASK_AGAIN_SECONDS = 0.5  # the longest pause between probes for an address that another machine still answers for
_ADOPTION_SECONDS = 30.0  # an adopted address that is not held here goes after this time


class AddressAnnouncer:
    """Puts virtual IPs on devices, once it has found them free.

    :param kernel: makes the changes, in a thread of its own.
    :param table: the name of the fence's tables; "" without a fence.
    :param unfenced: why there is no fence; "" with one.
    :param renew_seconds: how often to renew the lifetime of addresses.
    :param conflict_probe: asks the network whether another machine has a new address; None: there are no probes.
    :param find_instances: as in `LocalConflicts`.
    :param silenced: addresses that a process before this one fenced, and that are still parked on this machine.
    :param left: addresses that a process before this one had.
    :param tells_clients: whether to list connections for the next holder, and to tickle those of the last one.
    """

    def __init__(
        self,
        *,
        host: Host,
        devices: Devices,
        kernel: Kernel,
        table: str,
        unfenced: str,
        renew_seconds: float,
        conflict_probe: ConflictProbe | None,
        find_instances: Callable[[Collection[IPAddress]], OtherInstances],
        silenced: Collection[IPAddress] = (),
        left: Collection[IPAddress] = (),
        tells_clients: bool = True,
    ) -> None:
        self._devices, self._kernel, self._owned_addresses = devices, kernel, OwnedAddresses(host, table)
        self._reconciler = AddressReconciler(
            devices=devices,
            kernel=kernel,
            owned_addresses=self._owned_addresses,
            table=table,
            unfenced=unfenced,
            renew_seconds=renew_seconds,
        )
        self._local_conflicts = LocalConflicts(devices, self._owned_addresses, find_instances)
        self._parked = ParkedAddresses(devices, self._reconciler.guards, self._owned_addresses.owns)
        self._parked.check_addresses(silenced)
        self._standby = StandbyWatch(devices)
        self._order = AddressOrder(self.owns, self._reconciler.is_holding_on, self._reconciler.move_to_end)
        self._conflict_probe, self._raising, self._rng = conflict_probe, Lock(fast_acquire=True), host.rng
        self._prepared: dict[IPAddress, _Prepared] = {}
        self.lost = LostAddresses(devices, self.owns, left)
        self._clients = ClientList(
            host.notes if tells_clients else Notes(),
            self._reconciler.list_held,
            lambda: devices.device_named(IPVS_DEVICE) is not None,
            self._parked.has_any,
        )
        self._is_stopping = False

    def status(self) -> Mapping[str, object]:
        """Return the state of the fence, the addresses without a heard holder, and the size of others' lists."""
        unheard = self._conflict_probe.unheard() if self._conflict_probe is not None else ()
        now = self._reconciler.fence
        fence = {"fence": str(now), "unfenced": now.problem, "late_renewals": now.late_renewals}
        return {**fence, "unheard": unheard, "listed_connections": self._clients.count_heard()}

    @property
    def soonest_takeover_seconds(self) -> float:
        """How long after the last renewal no other node may take over; see `kubevip.abc.SupportsTakeover`."""
        return UNFENCED_TAKEOVER_SECONDS if self._reconciler.fence.unfenced else 0.0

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
                await self._reconciler.run()
        finally:
            for stop in stop_listening:
                stop()

    async def relieve(self) -> None:
        """Note that this node stops, so its addresses leave for good; see `kubevip.abc.SupportsRelief`."""
        self._is_stopping = True

    async def request(self, verb: str, args: Mapping[str, object]) -> object:
        """Return the addresses of a group that another member answers for; see `kubevip.abc.SupportsRequests`."""
        if verb != "look" or self._conflict_probe is None:
            raise AnnounceError(f"unknown request {verb!r}")
        return await self._conflict_probe.look_for_holder(self._standby.working(str(args.get("group"))))

    def owns(self, entry: AddressEvent) -> bool:
        """Return whether this instance put an address where the kernel says that it is or was."""
        return self._owned_addresses.owns(entry)

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """Keep addresses and fence for `seconds` without this process; see `kubevip.abc.SupportsHandover`."""
        async with self._reconciler.paused_for_upgrade(seconds) as state:
            yield lambda: Handover(state=state)

    def adopt(self, places: Collection[Place]) -> None:
        """Go on with the addresses that the process before this one put up, and left as they are."""
        self._reconciler.adopt(places)
        for place in places:
            if self._conflict_probe is not None:
                self._conflict_probe.record_announcement(place.address)

    async def take_off_unused(self, places: Collection[Place]) -> None:
        """Take off the adopted addresses that are not held here after a while."""
        await sleep(_ADOPTION_SECONDS)
        self._reconciler.take_off(places)

    @asynccontextmanager
    async def prepare(self, vip: VirtualIP) -> AsyncGenerator[Latest[Health]]:
        """Fence the address, and record that this instance is to own it, so that a takeover has less to do.

        An address that another program on this machine has is left alone. A prepared address is let go when another
        program gets it. The yielded value says whether its device could carry it now.

        :raises AnnounceError: when the address has no device or another owner, or the record cannot be written.
        """
        device = await self._devices.find(vip)
        vip = placed(vip, device)
        place = Place(address=vip.address, group=vip.group, index=device.ifindex, device=device.name)
        async with self._local_conflicts.give_way(vip):
            try:
                await self._owned_addresses.record(place)
            except OSError as error:
                raise AnnounceError(f"virtual IP {vip.name}: {error.filename}: {error.strerror}") from error
            following = (
                self._conflict_probe.following(vip, device) if self._conflict_probe is not None else nullcontext()
            )
            guarding = self._reconciler.guards.guarding(place.guarded)
            with following, self._parked.watching(vip.address), guarding as fenced:
                if self._local_conflicts.has_other_instances:  # one may have begun to fence it at the same time
                    await fenced.wait()
                    await self._local_conflicts.refuse_of_instances(vip)
                self._kernel.prepare(vip.address, device)
                self._prepared[vip.address] = _Prepared(place)
                try:
                    with self._standby.watching(vip, device) as standby_health:
                        yield standby_health
                finally:
                    self._prepared.pop(vip.address, None)
                    self._reconciler.abandon(vip)

    @asynccontextmanager
    async def announce(self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]) -> AsyncGenerator[None]:
        """Hold the address on its device while the body runs; see `kubevip.abc.Announcer`.

        An address that `raise_all` left out is a batch of its own, and its failure is an error.

        :raises AnnounceError: when the address has no device, is there already, or has another owner.
        """
        held = self._reconciler.find_raising(vip.address)
        if held is None or held.tenure is not tenure:
            device = await self._devices.find(vip)
            vip = placed(vip, device)
            self._local_conflicts.refuse_on_devices(vip)
            await self._ask_network(vip, tenure, device, report)
            held = self._wanted(vip, tenure, device)
        was_entered = False
        try:
            if held.problem:
                await self._raise_alone(held)
            if self._conflict_probe is not None:
                self._conflict_probe.record_announcement(vip.address)
            self._reconciler.enter(held, report)
            self._clients.note_raised(vip.address, tenure)
            was_entered = True
            yield
        finally:
            with CancelScope(shield=True):  # bounded: by a second, without a fence by the address's lifetime
                await self.lost.end_leaving(self._reconciler.holds)
                await self._reconciler.withdraw(held)
            if held.problem:  # it is fenced, and its lifetime runs out
                _logger.error("not withdrawn vip=%s address=%s: %s", vip.name, vip.address, held.problem)
            elif was_entered:
                self._log("withdrawn vip=%s address=%s device=%s", vip.name, vip.address, held.place.device)

    async def raise_all(self, led: Sequence[tuple[VirtualIP, Tenure]]) -> Collection[str]:
        """Put up all addresses that are free; see `kubevip.abc.SupportsBatches`.

        Addresses that need probes are left out the first time.
        """
        free, to_ask = list[_Raising](), list[_Raising]()
        for vip, tenure in led:
            prepared = self._prepared.get(vip.address)
            if prepared is None or (device := self._devices.device(prepared.place.index)) is None or device.trouble:
                continue
            if self._conflict_probe is None or not self._conflict_probe.has_to_ask(vip, tenure, device):
                free.append((vip, tenure, device, prepared))
            elif prepared.deferred_in is not tenure:
                prepared.deferred_in = tenure
            elif self._is_free(vip):
                to_ask.append((vip, tenure, device, prepared))
        if to_ask and self._conflict_probe is not None:
            refused = await self._conflict_probe.ask((vip, tenure, device) for vip, tenure, device, _ in to_ask)
            for vip, tenure, device, prepared in to_ask:
                if vip.address in refused:
                    prepared.refusal = tenure, refused[vip.address]
                else:
                    free.append((vip, tenure, device, prepared))
        raised: set[str] = set()
        while free:
            async with self._raising:
                some, free = free[:BATCH], free[BATCH:]
                raised.update(await self._raise_free(some))
            if to_ask and self._conflict_probe is not None:  # or a lease that lapses now would cause new probes
                for address in [vip.address for vip, *_ in some if vip.name in raised]:
                    self._conflict_probe.record_announcement(address)
        return raised

    async def _raise_free(self, free: Sequence[_Raising]) -> Collection[str]:
        """Put up the addresses that are still wanted, and that no other program on this machine has."""
        batch = [
            self._wanted(vip, tenure, device, prepared.place)
            for vip, tenure, device, prepared in free
            if self._prepared.get(vip.address) is prepared and self._is_free(vip)
        ]
        await self._reconciler.raise_batch(batch)
        for held in batch:
            if held.problem:
                self._reconciler.abandon(held.vip)
            else:
                self._clients.note_raised(held.vip.address, held.tenure)
        return [held.vip.name for held in batch if not held.problem]

    async def _raise_alone(self, held: Held) -> None:
        """Raise a batch of one address; again, for a while, when it came too late and this node leads on.

        Being late does not make this node unfit: a busy machine is late once, and in time at the next renewal.

        :raises AnnounceError: when it is not up, unless its link is down: then it is held, and put up later.
        """
        vip, tenure, give_up_at = held.vip, held.tenure, current_time() + _RAISE_SECONDS
        while True:
            await self._reconciler.raise_batch([held])
            is_late = held.problem in (OVER, SHUT) and held.state is State.RAISING
            if not is_late or current_time() >= give_up_at or tenure.remaining_seconds <= 0:
                break
            await sleep(_FIRST_PAUSE_SECONDS)
        if held.problem and not self._reconciler.is_link_down(held):
            raise AnnounceError(f"virtual IP {vip.name}: {vip.address}: {held.problem}")
        self._log("raised vip=%s address=%s device=%s group=%s", vip.name, vip.address, held.place.device, tenure.group)

    def _wanted(self, vip: VirtualIP, tenure: Tenure, device: Device, place: Place | None = None) -> Held:
        """Return an address as the reconciler takes it.

        :param place: made ahead of the takeover; used if it is still right.
        """
        subnet = vip.subnet  # it needs a route, unless the device is in that subnet by itself
        if subnet is not None and self._devices.machine().has_subnet_for(vip.address, device.name):
            subnet = None
        if place is None or (place.group, place.device, place.subnet) != (tenure.group, device.name, subnet):
            place = Place(
                address=vip.address, group=tenure.group, index=device.ifindex, device=device.name, subnet=subnet
            )
        return Held(vip, tenure, place)

    async def silence_all(self, tenures: Collection[Tenure]) -> bool:
        """Close the fence for all these tenures; see `kubevip.abc.SupportsBatches`.

        The addresses stay until `announce` is left for each, so that connections to them can still be reset. Without a
        fence they are taken off now.
        """
        given = {it for it in tenures if self._is_stopping or it.remaining_seconds > 0}  # any other may come back
        leaving = self._reconciler.list_held(given) if given else ()
        is_silent = await self._reconciler.silence(tenures)
        self.lost.leaving.extend(leaving)
        return is_silent

    async def _ask_network(
        self, vip: VirtualIP, tenure: Tenure, device: Device, report: Callable[[Health], None]
    ) -> None:
        """Return when no other machine has the address; a tenure that `needs_probes` waits for that.

        Any other tenure is refused once, so that the core reports the failure, and waits at its next try.

        :raises AnnounceError: when the network cannot be asked, or refuses the address in any other tenure.
        """
        in_use = self._conflict_probe.in_use if self._conflict_probe is not None else None
        if in_use is not None and (reason := in_use.why_refused(vip.address, tenure)):
            report(Health(level=Level.FAILED, reason=reason, is_in_use=True))
            await in_use.wait_until_free(vip, tenure, device)
            report(Health())
            return
        pauses, is_reported = Backoff(_FIRST_PAUSE_SECONDS, _ASK_AGAIN_SECONDS), False
        while refusal := await self._refusal(vip, tenure, device):
            if not (tenure.needs_probes and isinstance(refusal, AddressInUse)):
                if in_use is not None and isinstance(refusal, AddressInUse):
                    in_use.note(vip.address, tenure, refusal)
                raise refusal
            if not is_reported and pauses.next_seconds >= _ASK_AGAIN_SECONDS:  # a preempted holder has let go by now
                is_reported, reason = (
                    True,
                    f"{refusal}. If that is a peer: a firewall or its settings keep it from this election",
                )
                _logger.warning("%s", reason)
                report(Health(level=Level.FAILED, reason=reason, is_in_use=True))
            await sleep(pauses.next(self._rng.random()))
        if is_reported:
            report(Health())

    async def _refusal(self, vip: VirtualIP, tenure: Tenure, device: Device) -> AnnounceError | None:
        """Return why the network does not let this node have an address; None: it is free."""
        if (prepared := self._prepared.get(vip.address)) is not None and prepared.refusal is not None:
            (asked_in, refusal), prepared.refusal = prepared.refusal, None
            if asked_in is tenure:
                return refusal
        if self._conflict_probe is None:
            return None
        return (await self._conflict_probe.ask([(vip, tenure, device)])).get(vip.address)

    def _log(self, message: str, *arguments: object) -> None:
        _logger.log(logging.DEBUG if len(self._prepared) > FEW else logging.INFO, message, *arguments)

    def _is_free(self, vip: VirtualIP) -> bool:
        """Return whether an address is neither held nor on a device of this machine."""
        if self._reconciler.holds(vip.address):
            return False
        try:
            self._local_conflicts.refuse_on_devices(vip)
        except AnnounceError:
            return False
        return True
