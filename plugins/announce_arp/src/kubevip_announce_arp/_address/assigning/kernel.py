"""Makes all kernel changes for the virtual IPs of this node: addresses, their routes, and the fence.

A key is a set element that opens one group until the lease expires. `reconciler.py` describes each batch of changes (a
job) as a `Work`. The thread of `kernel_thread.py` passes it to `Kernel.carry_out`, which returns an `Outcome`.

Every call that can block in the kernel is here, so that none runs on the event loop. An nf_tables transaction waits
while another program loads its rules (500 ms has been observed). An address change waits for any program that is
changing an interface.
"""

from __future__ import annotations

import enum
import errno
import logging
import math
import os
import time
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import evolve, field, frozen

from kubevip import IPAddress
from kubevip_announce_arp._address.assigning import records
from kubevip_announce_arp._address.assigning.addresses import MESSAGES_AT_ONCE, encode
from kubevip_announce_arp._address.assigning.subnets import Subnets
from kubevip_announce_arp._address.fence.layouts import PLACES_KEYS
from kubevip_announce_arp._sizes import RENEWED_AT_ONCE

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Iterator, Mapping

    from kubevip_announce_arp._address.assigning.addresses import AddressSocket, FenceMember, Placement
    from kubevip_announce_arp._address.fence.fence import Fence

_logger = logging.getLogger("kubevip.address")


class Cause(enum.Enum):
    """The kinds of failure that callers treat differently."""

    LATE = enum.auto()
    """The job ran too late for the lease or the fence. Another attempt may work."""
    LINK_DOWN = enum.auto()
    OTHER = enum.auto()


@frozen
class Failure:
    """Why an address could not be added or removed. `str()` returns the message."""

    message: str
    cause: Cause = Cause.OTHER

    def __str__(self) -> str:
        return self.message


TENURE_OVER = Failure("this node lost the leadership in the meantime", Cause.LATE)
FENCE_CLOSED = Failure("the fence did not open in time", Cause.LATE)
#: How often to check that the fence and the routes are there, and to retry failed work.
CHECK_SECONDS = 0.5
#: The key of the handover that says that the addresses have no label. Releases up to 0.3 do not set it.
UNLABELLED_KEY = "unlabelled"


@frozen(kw_only=True)
class Work:
    """One job for the kernel thread. Its steps run in the order of the fields. Times are by time.monotonic()."""

    close: frozenset[str] = frozenset()
    """Groups that may no longer pass the fence."""
    to_fence: tuple[FenceMember, ...] = ()
    """Addresses to keep in the fence, assigned or not, until they appear in `to_unfence`."""
    to_unfence: tuple[FenceMember, ...] = ()
    """Addresses that no longer need the fence, because this node will not assign them."""
    parked: Mapping[bytes, bool] = field(factory=dict[bytes, bool])
    """Addresses that another program keeps on this machine (True), or does not keep there any more (False)."""
    remove: tuple[Placement, ...] = ()
    """Addresses to remove from their interfaces."""
    owned: frozenset[records.Ownership] | None = None
    """The ownerships to record on disk before any address is added; None if the record is up to date."""
    until: Mapping[str, float] = field(factory=dict[str, float])
    """Until when each key, and each held group that this job concerns, may stay open."""
    renew: frozenset[str] = frozenset()
    """Groups, or keys, to renew in the fence now."""
    fence_keys: Mapping[str, str] = field(factory=dict[str, str])
    """The gate of each group that is not renewed by its own key."""
    put: tuple[Placement, ...] = ()
    """Addresses to add. An address that this process has already added is only renewed."""
    refresh: tuple[Placement, ...] = ()
    """Addresses whose lifetime is to be renewed."""
    check: bool = False
    """Whether to check that the fence is still there."""
    check_subnets: bool = False
    """Whether to restore the routes and settings of the addresses' subnets."""

    def __bool__(self) -> bool:
        return bool(
            self.close
            or self.to_fence
            or self.to_unfence
            or self.parked
            or self.remove
            or self.renew
            or self.put
            or self.refresh
            or self.check
            or self.check_subnets
        )


@frozen(kw_only=True)
class Outcome:
    """The result of a job."""

    failed: Mapping[IPAddress, Failure] = field(factory=dict[IPAddress, Failure])
    """Addresses that could not be added or renewed, and why."""
    still_up: Mapping[IPAddress, Failure] = field(factory=dict[IPAddress, Failure])
    """Addresses that could not be removed, and why."""
    opened: frozenset[str] = frozenset()
    """The renewed groups that are open now."""
    lapsed: frozenset[str] = frozenset()
    """Groups that the fence blocked for a while, because their renewal was late."""
    was_removed: bool = False
    """Whether another program had removed or changed the fence. The fence has been restored."""
    fence_error: str = ""


class Kernel:
    """Applies jobs to the kernel. Used by one thread at a time.

    :param fence: None if the node runs without a fence.
    """

    def __init__(self, addresses: AddressSocket, fence: Fence | None, lifetime_seconds: int, state_dir: Path) -> None:
        self._addresses = addresses
        self._subnets = Subnets(addresses)
        self._fence = fence
        self._lifetime = lifetime_seconds
        self._state_dir = state_dir
        self._known: dict[tuple[str, int], Placement] = {}  # as this process assigned them, oldest first
        self._lives_until: dict[tuple[str, int], float] = {}  # when each of them expires, by time.monotonic()
        self._refreshed_for: dict[str, float] = {}  # by group: the end of its lease at the last renewal of lifetimes
        self._always_fenced: set[FenceMember] = set()  # these stay fenced while they are not assigned
        self._parked: set[bytes] = set()  # other programs keep these here; they stay fenced for that long
        self._next_check = 0.0  # of the fence, by time.monotonic()

    def carry_out(self, work: Work) -> Outcome:
        """Run one job. Errors from the kernel are returned in the outcome, and never raised."""
        fence_errors: list[str] = []
        fence = self._fence
        installs = 0
        restores = 0
        opened = frozenset(work.renew)
        lapsed = frozenset[str]()
        if fence is not None:
            installs = fence.installs
            restores = fence.restores
            try:
                if work.close:
                    fence.close(work.close)
            except OSError as error:
                fence_errors.append(f"the fence cannot be closed: {error.strerror}")

        still_up = self._remove(work.remove)
        if fence is not None and (work.to_fence or work.to_unfence or work.parked):
            try:
                self._update_members(fence, work)
            except OSError as error:
                fence_errors.append(f"an address cannot be added to the fence: {error.strerror}")

        # Record the addresses on disk, and open the fence, before any address is added.
        if work.owned is not None:
            records.write_owned(self._state_dir, work.owned)
        if fence is not None:
            try:
                opened, lapsed = self._open(fence, work, installs)
            except OSError as error:
                opened = frozenset[str]()
                fence_errors.append(f"the fence cannot be renewed: {error.strerror}")
        failed = self._put(list(work.put), work.until, opened)
        failed |= self._refresh(work)
        if work.check_subnets or _has_subnet(work.put) or _has_subnet(work.refresh):
            self._subnets.restore(self._known.values(), self._lifetime)
        return Outcome(
            failed=failed,
            still_up=still_up,
            opened=opened,
            lapsed=lapsed,
            was_removed=fence is not None and fence.restores != restores,
            fence_error="; ".join(fence_errors),
        )

    def prepare(self, place: Placement) -> None:
        """Build the message that a failover of the address needs. May be called from any thread."""
        encode(place, self._lifetime, is_new=True)

    def renew(self, until: Mapping[str, float]) -> Outcome | None:
        """Renew the open groups in the fence, and periodically check that the fence still exists.

        Return None if nothing unusual happened.

        :param until: as `Work.until`, but only for the keys to renew.
        """
        fence = self._fence
        if fence is None:
            return None
        installs = fence.installs
        restores = fence.restores
        try:
            now = time.monotonic()
            if now >= self._next_check:
                self._next_check = now + CHECK_SECONDS / 2  # half, or a slightly early call would skip the check
                fence.check()
            renewal = fence.renew(until)
            if fence.installs != installs:  # new tables are closed for all groups
                renewal = fence.renew(until)
        except OSError as error:
            return Outcome(fence_error=f"the fence cannot be renewed: {error.strerror}")
        if fence.installs == installs and not renewal.lapsed and len(renewal.opened) == len(until):
            return None
        return Outcome(opened=renewal.opened, lapsed=renewal.lapsed, was_removed=fence.restores != restores)

    def hand_over(
        self, until: Mapping[str, float], seconds: float, *, keeps_prefixes: bool
    ) -> Mapping[str, object] | str:
        """Keep the open groups open, and the addresses alive, for `seconds` without this process.

        Return the state for the next process, or the reason for a failure. `until` has the latest end of each group.

        :param keeps_prefixes: False turns all addresses into host addresses, until their next renewal.
        """
        fence = self._fence
        if fence is None or not fence.stops_arp:
            return "there is no fence to block them if it fails; restart the daemon"
        try:
            if len(fence.renew(until, seconds).opened) < len(until):
                return "the fence could not be renewed in time"
        except OSError as error:
            return f"the fence cannot be renewed: {error.strerror}"
        lifetime = self._renewed_seconds + math.ceil(seconds)
        if not keeps_prefixes:
            self._change_prefixes([evolve(it, has_prefix=False) for it in self._known.values()], lifetime)
        places = list(self._known.values())
        if any(self._addresses.renew(places, lifetime)):
            return "the lifetime of an address cannot be renewed"
        self._note_lifetime(places, lifetime)
        self._subnets.restore(places, lifetime)
        described = fence.describe()
        return {
            PLACES_KEYS[described["layout"]]: [place.describe() for place in places],
            "fence": described,
            UNLABELLED_KEY: True,
        }

    def adopt(self, places: Iterable[Placement]) -> None:
        """Treat the addresses that the previous process added as this process's own."""
        self._known |= {place.key: place for place in places}

    def clear(self) -> list[str]:
        """Remove this process's addresses and the fence; return the errors."""
        places = self._newest_first(self._known)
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

    def _remove(self, places: Iterable[Placement]) -> dict[IPAddress, Failure]:
        """Remove addresses, but only those that this process added. Return the failures."""
        todo = list(places)  # may have duplicates, if two tenures ended in quick succession
        known = self._newest_first({place.key for place in todo}) if todo else []
        has_subnet = _has_subnet(known)
        if has_subnet:  # an IPv4 route leaves with its source address, so the remaining addresses need another first
            leaving = {place.key for place in known}
            self._subnets.restore((place for key, place in self._known.items() if key not in leaving), self._lifetime)
        still_up: dict[IPAddress, Failure] = {}
        for place, error in zip(known, self._addresses.delete(known), strict=True):
            if error:
                still_up[place.address] = Failure(f"it cannot be removed from {place.device}: {os.strerror(error)}")
            else:
                del self._known[place.key]
                self._lives_until.pop(place.key, None)
        if has_subnet:
            self._subnets.remove(known, self._known.values())
        if self._fence is not None:
            gone = {place.fence_member for place in todo if place.address not in still_up}
            try:
                self._discard(self._fence, gone)
            except OSError as error:  # harmless: the fence keeps addresses that are gone
                _logger.debug("fence: addresses cannot be removed: %s", error)
        return still_up

    def _newest_first(self, keys: Container[tuple[str, int]]) -> list[Placement]:
        """Return some of the assigned addresses in the order for their removal.

        When the oldest IPv4 address of a subnet is removed, the kernel rebuilds the routes of all the others. With
        1,000 addresses that takes milliseconds, so it must not happen for each of them.
        """
        return [place for key, place in reversed(self._known.items()) if key in keys]

    def _change_prefixes(self, places: list[Placement], seconds: int) -> None:
        """Record the current placements of assigned addresses, and assign again those whose prefix has changed."""
        wanted = {place.key: place for place in places if place.key in self._known}
        changed = {key for key, place in wanted.items() if place.prefix_length != self._known[key].prefix_length}
        if changed:
            self._addresses.change_prefixes(((old, wanted[old.key]) for old in self._newest_first(changed)), seconds)
        self._known |= wanted

    def _update_members(self, fence: Fence, work: Work) -> None:
        """Add addresses to the fence, and take out those that are neither wanted nor assigned."""
        self._always_fenced.update(work.to_fence)
        self._always_fenced.difference_update(work.to_unfence)
        if work.parked:
            fence.park(work.parked)
            self._parked.update(key for key, is_parked in work.parked.items() if is_parked)
            self._parked.difference_update(key for key, is_parked in work.parked.items() if not is_parked)
        fence.add(work.to_fence)
        if not work.to_unfence and not work.parked:
            return
        up = {place.fence_member for place in self._known.values()}
        unwanted = (*work.to_unfence, *(fence.members(work.parked) if work.parked else ()))
        self._discard(fence, [fence_member for fence_member in unwanted if fence_member not in up])

    def _discard(self, fence: Fence, members: Iterable[FenceMember]) -> None:
        """Remove addresses from the fence, unless this node stands by for them or another program has them."""
        fence.discard(
            (group, key)
            for group, key in members
            if (group, key) not in self._always_fenced and key not in self._parked
        )

    def _open(self, fence: Fence, work: Work, installs: int) -> tuple[frozenset[str], frozenset[str]]:
        """Renew the fence for a job. Return the groups that are open now, and the groups whose renewal was late.

        :param installs: the value of `Fence.installs` when the job began.
        """
        if work.put:
            fence.add(place.fence_member for place in work.put)
        if work.fence_keys:
            fence.lead(work.fence_keys)
        if work.check:
            fence.check()
        renew = set(work.renew)
        renewal = fence.renew({name: work.until[name] for name in renew if name in work.until})
        if fence.installs != installs:  # new tables are closed for all groups
            renewal = fence.renew({name: end for name, end in work.until.items() if name not in work.fence_keys})
        gated = {group for group, fence_key in work.fence_keys.items() if fence_key in renewal.opened}
        return renewal.opened | gated, renewal.lapsed

    def lives_until(self, place: Placement) -> float:
        """Return when an address that this process added will expire unless it is renewed, by time.monotonic().

        Return -inf for any other address. The kernel may remove it a second late. May be called from any thread.
        """
        return self._lives_until.get(place.key, -math.inf)

    def _put(
        self, places: list[Placement], until: Mapping[str, float], opened: frozenset[str]
    ) -> dict[IPAddress, Failure]:
        """Add addresses; return the failures."""
        failed: dict[IPAddress, Failure] = {}
        again = [place for place in places if place.key in self._known]
        new = [place for place in places if place.key not in self._known]
        for chunk in self._chunk_while_valid(new, until, opened, failed):
            # Record them before sending, so that they are still removed later if the send is interrupted.
            self._known |= {place.key: place for place in chunk}
            for place, error in zip(chunk, self._addresses.add(chunk, self._lifetime), strict=True):
                if error:
                    del self._known[place.key]
                    failed[place.address] = Failure(
                        f"another program has just added it to {place.device}"
                        if error == errno.EEXIST
                        else f"it cannot be added to {place.device}: {os.strerror(error)}{_remedy(error)}"
                    )
            self._note_lifetime(chunk, self._lifetime)
        for place, error in self._renew(again, until, opened, failed):
            failed[place.address] = Failure(f"it cannot be restored on {place.device}: {os.strerror(error)}")
        return failed

    def _refresh(self, work: Work) -> dict[IPAddress, Failure]:
        """Renew the lifetimes of the addresses in `work.refresh`; return the failures."""
        places = list(work.refresh)
        if self._fence is None and places:
            places = [place for place in places if not self._outlives_lease(place, work.until)]
            self._refreshed_for = dict(work.until)
        errors = list(self._renew(places, work.until, None, {}))  # an ended tenure is no failure here
        return {
            place.address: Failure(f"its lifetime cannot be renewed: {os.strerror(error)}") for place, error in errors
        }

    def _outlives_lease(self, place: Placement, until: Mapping[str, float]) -> bool:
        """Return whether an address already lasts to the end of a lease that is not being renewed.

        A longer lifetime would keep the address beside the next holder, if this process hung right afterwards.
        """
        end = until.get(place.group, -math.inf)
        return end == self._refreshed_for.get(place.group) and self.lives_until(place) >= end

    @property
    def _renewed_seconds(self) -> int:
        """The lifetime that a renewal sets. It grows with the number of addresses, as each is renewed less often."""
        if self._fence is None:
            return self._lifetime
        return self._lifetime * math.ceil(len(self._known) / RENEWED_AT_ONCE)  # the fence keeps the network safe

    def _renew(
        self,
        places: list[Placement],
        until: Mapping[str, float],
        opened: frozenset[str] | None,
        failed: dict[IPAddress, Failure],
    ) -> Iterator[tuple[Placement, int]]:
        """Renew lifetimes; yield each place that the kernel refused, and the errno."""
        lifetime = self._renewed_seconds
        for chunk in self._chunk_while_valid(places, until, opened, failed):
            self._change_prefixes(chunk, lifetime)
            errors = self._addresses.renew(chunk, lifetime)
            self._note_lifetime(chunk, lifetime)
            yield from ((place, error) for place, error in zip(chunk, errors, strict=True) if error)

    def _chunk_while_valid(
        self,
        places: list[Placement],
        until: Mapping[str, float],
        opened: frozenset[str] | None,
        failed: dict[IPAddress, Failure],
    ) -> Iterator[list[Placement]]:
        """Yield, in chunks, the addresses that may still be added or renewed. Record the rest in `failed`.

        The clock is read again for each chunk, because the process may have been frozen since the previous one.

        :param opened: the groups for which the fence is open; None skips that check.
        """
        for start in range(0, len(places), MESSAGES_AT_ONCE):
            chunk: list[Placement] = []
            now = time.monotonic()
            for place in places[start : start + MESSAGES_AT_ONCE]:
                if until.get(place.group, -math.inf) <= now:
                    failed[place.address] = TENURE_OVER
                elif self._fence is not None and opened is not None and place.group not in opened:
                    failed[place.address] = FENCE_CLOSED
                else:
                    chunk.append(place)
            if chunk:
                yield chunk

    def _note_lifetime(self, places: Iterable[Placement], seconds: int) -> None:
        """Record when addresses expire that have, or may have, just received a lifetime of `seconds`."""
        end = time.monotonic() + seconds
        for place in places:
            if place.key in self._known:
                self._lives_until[place.key] = end


def _has_subnet(places: Iterable[Placement]) -> bool:
    return any(place.subnet is not None for place in places)


def _remedy(error: int) -> str:
    if error == errno.EPERM:
        return " (CAP_NET_ADMIN is needed)"
    if error == errno.EACCES:  # the kernel's error for an interface without IPv6
        return " (IPv6 is disabled there: sysctl disable_ipv6)"
    return ""
