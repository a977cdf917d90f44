"""The changes that `address` makes to the kernel, as work that a thread carries out in one go.

Everything that may wait in the kernel is here: a transaction waits while another program loads its rules (500 ms were
seen), an address waits for any program that changes a device. So none of it runs on the event loop.
"""

from __future__ import annotations

import errno
import logging
import math
import os
import time
from ipaddress import IPv6Network
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip import IPAddress
from kubevip_announce_arp._fence.layouts import PLACES_KEYS
from kubevip_announce_arp._netlink.route import set_address
from kubevip_announce_arp._sizes import RENEWED_AT_ONCE
from kubevip_announce_arp._upkeep import records
from kubevip_announce_arp._upkeep.addresses import MESSAGES_AT_ONCE

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from kubevip_announce_arp._fence.fence import Fence
    from kubevip_announce_arp._upkeep.addresses import AddressSocket, Guarded, Place
    from kubevip_netfilter.devices import Device

_logger = logging.getLogger("kubevip.address")


#: The two failures of an address that came too late; another try may work.
OVER, SHUT = "the leadership ended meanwhile", "the fence did not open in time"
#: How often to check that the fence is there, and to retry failed work.
CHECK_SECONDS = 0.5


@frozen(kw_only=True)
class Work:
    """The steps to take, in this order. Times are readings of time.monotonic()."""

    close: frozenset[str] = frozenset()
    """Groups that may no longer pass the fence."""
    guard: tuple[Guarded, ...] = ()
    """Addresses to fence, whether they are up or not, until they are in `unguard`."""
    unguard: tuple[Guarded, ...] = ()
    """Addresses that need no fence any more, because they will not be put up here."""
    parked: Mapping[bytes, bool] = field(factory=dict[bytes, bool])
    """Addresses that another program keeps on this machine (True), or does not keep there any more (False)."""
    lower: tuple[Place, ...] = ()
    """Addresses to take off."""
    owned: frozenset[records.Ownership] | None = None
    """The ownerships to record before an address is put up; None: nothing new."""
    until: Mapping[str, float] = field(factory=dict[str, float])
    """Until when each key may pass, and each held group that this work is about."""
    renew: frozenset[str] = frozenset()
    """Groups, or keys, to renew in the fence now."""
    fence_keys: Mapping[str, str] = field(factory=dict[str, str])
    """For groups that are not renewed themselves: which key is renewed for them."""
    put: tuple[Place, ...] = ()
    """Addresses to put up. One that this process had put there before is only renewed."""
    refresh: tuple[Place, ...] = ()
    """Addresses whose lifetime is to be renewed."""
    check: bool = False
    """Whether to check that the fence is still there."""

    def __bool__(self) -> bool:
        return bool(
            self.close
            or self.guard
            or self.unguard
            or self.parked
            or self.lower
            or self.renew
            or self.put
            or self.refresh
            or self.check
        )


@frozen(kw_only=True)
class Outcome:
    """The result of the work. Errors are texts, by address."""

    failed: Mapping[IPAddress, str] = field(factory=dict[IPAddress, str])
    still_up: Mapping[IPAddress, str] = field(factory=dict[IPAddress, str])
    """Addresses that could not be taken off, and why."""
    opened: frozenset[str] = frozenset()
    """Groups among the renewed ones that pass now."""
    lapsed: frozenset[str] = frozenset()
    """Groups that were silent for a while, because their renewal came late."""
    was_removed: bool = False
    """Whether another program had removed or changed the fence; it is back."""
    fence_error: str = ""


class Kernel:
    """Carries out work. One thread at a time.

    :param fence: None: there is none.
    """

    def __init__(self, addresses: AddressSocket, fence: Fence | None, lifetime_seconds: int, state_dir: Path) -> None:
        self._addresses, self._fence, self._lifetime, self._state_dir = addresses, fence, lifetime_seconds, state_dir
        self._known: dict[tuple[str, int], Place] = {}  # put up by this process and not taken off since
        self._lives_until: dict[tuple[str, int], float] = {}  # for those, by time.monotonic()
        self._guarded: set[Guarded] = set()  # fenced also while they are not up
        self._parked: set[bytes] = set()  # kept here by other programs, and fenced for as long
        self._next_check = 0.0  # of the fence, by time.monotonic()

    def carry_out(self, work: Work) -> Outcome:
        """Carry out `work`; a refusal of the kernel is in the outcome, and never raised."""
        failed: dict[IPAddress, str] = {}
        fence_errors: list[str] = []
        fence, installs, restores = self._fence, 0, 0
        opened, lapsed = frozenset(work.renew), frozenset[str]()
        if fence is not None:
            installs, restores = fence.installs, fence.restores
            try:
                if work.close:
                    fence.close(work.close)
            except OSError as error:
                fence_errors.append(f"the fence cannot be closed: {error.strerror}")
        still_up = self._lower(work.lower)
        if fence is not None and (work.guard or work.unguard or work.parked):
            try:
                self._guard(fence, work)
            except OSError as error:
                fence_errors.append(f"the fence cannot take an address in: {error.strerror}")
        if work.owned is not None:
            try:
                records.write_owned(self._state_dir, work.owned)
            except OSError as error:
                failed = {place.address: f"{error.filename}: {error.strerror}" for place in work.put}
        if fence is not None:
            try:
                opened, lapsed = self._open(fence, work, installs)
            except OSError as error:
                opened = frozenset[str]()
                fence_errors.append(f"the fence cannot be renewed: {error.strerror}")
        failed |= self._put([] if failed else list(work.put), work.until, opened)
        failed |= self._refresh(work)
        return Outcome(
            failed=failed,
            still_up=still_up,
            opened=opened,
            lapsed=lapsed,
            was_removed=fence is not None and fence.restores != restores,
            fence_error="; ".join(fence_errors),
        )

    def prepare(self, address: IPAddress, device: Device) -> None:
        """Build the messages that a takeover of the address needs. May be called from any thread."""
        set_address(address, device.ifindex, device.name, lifetime_seconds=self._lifetime, is_new=True)  # it is cached

    def renew(self, until: Mapping[str, float]) -> Outcome | None:
        """Renew groups that are open in the fence, and now and then check that the fence is there.

        Return None when all went as usual.

        :param until: as `Work.until`, but only for the keys to renew.
        """
        fence = self._fence
        if fence is None:
            return None
        installs, restores = fence.installs, fence.restores
        try:
            if (now := time.monotonic()) >= self._next_check:
                self._next_check = now + CHECK_SECONDS / 2  # or a call that is a little early would be skipped
                fence.check()
            renewal = fence.renew(until)
            if fence.installs != installs:  # new tables are closed for all groups
                renewal = fence.renew(until)
        except OSError as error:
            return Outcome(fence_error=f"the fence cannot be renewed: {error.strerror}")
        if fence.installs == installs and not renewal.lapsed and len(renewal.opened) == len(until):
            return None
        return Outcome(opened=renewal.opened, lapsed=renewal.lapsed, was_removed=fence.restores != restores)

    def hand_over(self, until: Mapping[str, float], seconds: float) -> Mapping[str, object] | str:
        """Keep the open groups open, and the addresses alive, for `seconds` without this process.

        Return the state for the next process, or the reason for a failure. `until` has the latest end of each group.
        """
        fence = self._fence
        if fence is None or not fence.stops_arp:
            return "there is no fence to silence them if it fails; restart the daemon"
        try:
            if len(fence.renew(until, seconds).opened) < len(until):
                return "the fence could not be renewed in time"
        except OSError as error:
            return f"the fence cannot be renewed: {error.strerror}"
        places = list(self._known.values())
        lifetime = self._renewed_seconds + math.ceil(seconds)
        if any(self._addresses.renew(places, lifetime)):
            return "the lifetime of an address cannot be renewed"
        self._note_lifetime(places, lifetime)
        self._add_routes(
            (place for place in places if place.subnet is not None and place.subnet.version == 6), lifetime
        )
        described = fence.describe()
        return {PLACES_KEYS[described["layout"]]: [place.describe() for place in places], "fence": described}

    def adopt(self, places: Iterable[Place]) -> None:
        """Treat the addresses that the previous process put up as this process's own."""
        self._known |= {place.key: place for place in places}

    def clear(self) -> list[str]:
        """Take this process's addresses off, and remove the fence; return the failures."""
        places = list(self._known.values())
        errors = self._addresses.delete(places)
        problems = [
            f"{place.address}: {os.strerror(error)}" for place, error in zip(places, errors, strict=True) if error
        ]
        self._known.clear()
        self._lives_until.clear()
        if self._fence is not None:
            try:
                self._fence.remove()
            except OSError as error:
                problems.append(f"the fence: {error.strerror}")
        if not problems:
            records.write_owned(self._state_dir, ())
        return problems

    def _lower(self, places: Iterable[Place]) -> dict[IPAddress, str]:
        """Take addresses off, but none that this process did not put up."""
        todo = list(places)  # one may be there twice: of two tenures that ended soon after each other
        by_place = {place.key: place for place in todo}
        known = [place for key, place in by_place.items() if key in self._known]
        still_up: dict[IPAddress, str] = {}
        for place, error in zip(known, self._addresses.delete(known), strict=True):
            if error:
                still_up[place.address] = f"it cannot be taken off {place.device}: {os.strerror(error)}"
            else:
                del self._known[place.key]
                self._lives_until.pop(place.key, None)
        if led := {(it.subnet, it.index) for it in known if isinstance(it.subnet, IPv6Network)}:
            self._addresses.delete_routes(led - {(it.subnet, it.index) for it in self._known.values()})
        if self._fence is not None:
            gone = {place.guarded for place in todo if place.address not in still_up}
            try:
                self._discard(self._fence, gone)
            except OSError as error:  # they stay fenced, with nothing to fence
                _logger.debug("fence: addresses cannot be taken out: %s", error)
        return still_up

    def _guard(self, fence: Fence, work: Work) -> None:
        self._guarded.update(work.guard)
        self._guarded.difference_update(work.unguard)
        if work.parked:
            fence.park(work.parked)
            self._parked.update(key for key, is_parked in work.parked.items() if is_parked)
            self._parked.difference_update(key for key, is_parked in work.parked.items() if not is_parked)
        fence.add(work.guard)
        if not work.unguard and not work.parked:
            return
        up = {place.guarded for place in self._known.values()}
        unwanted = (*work.unguard, *(fence.members(work.parked) if work.parked else ()))
        self._discard(fence, [guarded for guarded in unwanted if guarded not in up])

    def _discard(self, fence: Fence, members: Iterable[Guarded]) -> None:
        """Take addresses out of the fence that are neither on standby here nor on a device."""
        fence.discard(member for member in members if member not in self._guarded and member[1] not in self._parked)

    def _open(self, fence: Fence, work: Work, installs: int) -> tuple[frozenset[str], frozenset[str]]:
        if work.put:
            fence.add(place.guarded for place in work.put)
        if work.fence_keys:
            fence.lead(work.fence_keys)
        if work.check:
            fence.check()
        renew = set(work.renew)
        renewal = fence.renew({name: work.until[name] for name in renew if name in work.until})
        if fence.installs != installs:  # new tables are closed for all groups
            renewal = fence.renew({name: end for name, end in work.until.items() if name not in work.fence_keys})
        led = {group for group, fence_key in work.fence_keys.items() if fence_key in renewal.opened}
        return renewal.opened | led, renewal.lapsed

    def lives_until(self, place: Place) -> float:
        """Return when an address that this process put up is gone by itself, by time.monotonic(), unless renewed.

        -inf: there is none. The kernel may need a second more. May be called from any thread.
        """
        return self._lives_until.get(place.key, -math.inf)

    def _put(self, places: list[Place], until: Mapping[str, float], opened: frozenset[str]) -> dict[IPAddress, str]:
        """Put addresses up; return why that failed for some."""
        failed: dict[IPAddress, str] = {}
        again = [place for place in places if place.key in self._known]
        new = [place for place in places if place.key not in self._known]
        for chunk in self._in_time(new, until, opened, failed):
            # known before they are sent: should this be cut short, they are taken off all the same
            self._known |= {place.key: place for place in chunk}
            for place, error in zip(chunk, self._addresses.add(chunk, self._lifetime), strict=True):
                if error:
                    del self._known[place.key]
                    failed[place.address] = (
                        f"somebody else has just put it on {place.device}"
                        if error == errno.EEXIST
                        else f"it cannot be put on {place.device}: {os.strerror(error)}{_remedy(error)}"
                    )
            self._note_lifetime(chunk, self._lifetime)
        for place, error in self._renew(again, until, opened, failed):
            failed[place.address] = f"it cannot be put back on {place.device}: {os.strerror(error)}"
        self._add_routes((it for it in places if it.subnet is not None and it.address not in failed), self._lifetime)
        return failed

    def _add_routes(self, places: Iterable[Place], seconds: int) -> None:
        """Add routes for the subnets of raised addresses; those of IPv6 last for so many seconds."""
        led = [place for place in places if place.subnet is not None]
        for place, error in zip(led, self._addresses.add_routes(led, seconds) if led else (), strict=True):
            if error:
                _logger.warning(
                    "no route to subnet=%s by device=%s, so answers may leave elsewhere: %s",
                    place.subnet,
                    place.device,
                    os.strerror(error),
                )

    def _refresh(self, work: Work) -> dict[IPAddress, str]:
        errors = list(self._renew(list(work.refresh), work.until, None, {}))  # an ended tenure is no failure here
        expiring = (place for place in work.refresh if place.subnet is not None and place.subnet.version == 6)
        self._add_routes(expiring, self._renewed_seconds)
        return {place.address: f"its lifetime cannot be renewed: {os.strerror(error)}" for place, error in errors}

    @property
    def _renewed_seconds(self) -> int:
        """The lifetime that a renewal gives: among thousands, each address is renewed less often."""
        if self._fence is None:
            return self._lifetime
        return self._lifetime * math.ceil(len(self._known) / RENEWED_AT_ONCE)  # the fence keeps the network safe

    def _renew(
        self,
        places: list[Place],
        until: Mapping[str, float],
        opened: frozenset[str] | None,
        failed: dict[IPAddress, str],
    ) -> Iterator[tuple[Place, int]]:
        """Renew lifetimes; yield each place that the kernel refused, and the errno."""
        lifetime = self._renewed_seconds
        for chunk in self._in_time(places, until, opened, failed):
            errors = self._addresses.renew(chunk, lifetime)
            self._note_lifetime(chunk, lifetime)
            yield from ((place, error) for place, error in zip(chunk, errors, strict=True) if error)

    def _in_time(
        self,
        places: list[Place],
        until: Mapping[str, float],
        opened: frozenset[str] | None,
        failed: dict[IPAddress, str],
    ) -> Iterator[list[Place]]:
        """Yield the places that may be put up or renewed, one send at a time; note the others in `failed`.

        The clock is read for each send: the process may have been frozen since the one before.

        :param opened: the groups that pass the fence; None: that does not matter.
        """
        for start in range(0, len(places), MESSAGES_AT_ONCE):
            chunk: list[Place] = []
            now = time.monotonic()
            for place in places[start : start + MESSAGES_AT_ONCE]:
                if until.get(place.group, -math.inf) <= now:
                    failed[place.address] = OVER
                elif self._fence is not None and opened is not None and place.group not in opened:
                    failed[place.address] = SHUT
                else:
                    chunk.append(place)
            if chunk:
                yield chunk

    def _note_lifetime(self, places: Iterable[Place], seconds: int) -> None:
        """Note the end of the lifetime that addresses got just now, or may have got."""
        end = time.monotonic() + seconds
        for place in places:
            if place.key in self._known:
                self._lives_until[place.key] = end


def _remedy(error: int) -> str:
    if error == errno.EPERM:
        return " (CAP_NET_ADMIN is needed)"
    if error == errno.EACCES:  # the kernel's error for a device without IPv6
        return " (IPv6 is switched off there: sysctl disable_ipv6)"
    return ""
