"""The tenures of the held addresses, and until when the fence is open for the group of each.

A group is opened by its own key, or, where its election renews one lease for many groups, by a gate for that lease: a
renewal then costs the same however many groups there are. So does a plan, because it skips the groups that rest.
A plan is the list of keys to open and to close that the reconciler hands to the kernel's thread for one turn. A key
that nobody renews runs out in the kernel before its lease ends; none of the steps below is needed for that.

A group is in one of these states:

    state     kept in               meaning
    --------  --------------------  -------------------------------------------------------------------------
    unknown                         No address of it is held here.
    inherited `inherited`           The process before an upgrade left it open; no address is held yet.
    awake     `_awake`              Every plan looks at it.
    resting   `_groups` alone       Its gate is open, and the gate's renewals are all that it needs.
    given     `_awake`, `_given`    It ends before its lease. Its end limits the gate until it is closed.

    from               to       changed by                when
    -----------------  -------  ------------------------  ---------------------------------------------------
    unknown, inherited awake    `join`                    the first address of a tenure is held
    inherited          unknown  `lower`                   an adopted address is taken off; the next plan closes
    awake              resting  `note_opened`             the thread has opened its gate for this tenure
    resting            awake    `join`, `leave`, `plan`   a new tenure, no address left, or something is due
    awake, resting     given    `_end`, from the tenure   the election gives the group away
    awake, given       unknown  `plan`                    no address of it is held; that plan closes it

A key, a group's own or a gate, is renewed by one of two parties:

    state     kept in                        renewed by              left when
    --------  -----------------------------  ----------------------  -----------------------------------------
    planned   `open_until` is past, `is_due` the next plan           `note_opened` has the outcome
    open      `KernelThread.renews`          the thread alone        its lease ends, a group of it is given
                                                                     away, or `reopen` follows a failure
    shut      `is_shut`                      every plan, until open  `note_opened` finds it open

`_moved` names the groups that the next plan has to renew or close, in any state. All of this runs in the event loop;
the thread only calls `FenceKey.valid_until`.
"""

from __future__ import annotations

import math
from functools import partial
from typing import TYPE_CHECKING

from anyio import current_time
from attrs import define, frozen

from kubevip_announce_arp._fence.fence import GATE_NAMES
from kubevip_announce_arp._fence.keys import LONGEST_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from kubevip import Lease, Tenure
    from kubevip_announce_arp._upkeep.kernel_thread import KernelThread


@define(eq=False)
class FenceKey:
    """A key that opens the fence: a group's own, or a gate for all groups of a lease.

    `limit` is the end of the first group that is given away and not closed yet, by time.monotonic(): it stays open no
    longer, and the others with it. `is_shut` says that the last try to open it came to nothing. `is_due` says
    that the next turn renews it in any case. `resting` counts its resting `groups`.
    """

    name: str
    lasts_until: Callable[[], float]
    stop: Callable[[], None]
    limit: float = math.inf
    groups: int = 0
    resting: int = 0
    open_until: float = -math.inf
    is_shut: bool = False
    is_due: bool = False

    def valid_until(self, limit: float = math.inf) -> float:
        """Return until when the key may be open, by time.monotonic(). May be called from any thread."""
        return min(self.lasts_until(), self.limit, limit)


@define(eq=False)
class HeldGroup:
    """A group that is held here: its tenure, its number of addresses, its key in the fence."""

    tenure: Tenure
    fence_key: FenceKey
    stop: Callable[[], None]
    users: int = 0
    was_in_the_way: bool = False
    is_planned: bool = False
    """Whether a turn has named the group. An earlier turn opened the fence for the tenure before."""

    @property
    def is_led(self) -> bool:
        """Whether a gate opens the fence for the group, and perhaps for other groups."""
        return self.fence_key.name in GATE_NAMES


@frozen(kw_only=True)
class Turn:
    """The work that is due now.

    `until` when each group and key may pass, which keys to `renew`, which groups and keys to `close`, and the
    `fence_keys` of groups that share a lease. It leaves out groups that rest.
    """

    until: Mapping[str, float]
    renew: set[str]
    close: frozenset[str]
    fence_keys: Mapping[str, str]


class HeldGroups:
    """Follows tenures. Plain renewals go straight to the thread; any other change wakes the planner.

    :param is_fenced: whether there is a fence to renew.
    :param offset: by how much a reading of time.monotonic() is ahead of the event loop's time.
    :param wake: called when there is something to plan.
    """

    def __init__(self, thread: KernelThread, *, is_fenced: bool, offset: float, wake: Callable[[], None]) -> None:
        self._thread, self._is_fenced, self._offset, self._wake = thread, is_fenced, offset, wake
        self._groups: dict[str, HeldGroup] = {}
        self._awake: dict[str, HeldGroup] = {}  # the groups that do not rest
        self._shared: dict[Lease, FenceKey] = {}
        self._moved: set[str] = set()
        self._untied: set[str] = set()  # groups to close first: their former gate may serve another lease soon
        self._given: set[str] = set()  # groups that are given away although their lease goes on
        self.inherited: set[str] = set()
        """Groups that a process before this one left open, and for which no address was held here yet."""

    def join(self, tenure: Tenure) -> None:
        """Follow a tenure, for one more address."""
        held = self._groups.get(group := tenure.group)
        if held is None or held.tenure is not tenure:
            if (before := held) is not None:
                self._wake_groups((group,))
                self._forget(before)
            held = self._groups[group] = self._awake[group] = self._follow(tenure)
            if before is not None and before.fence_key.name != held.fence_key.name:
                self._untied.add(group)
            self.inherited.discard(group)
            if tenure.ends_at < math.inf and held.is_led:
                self._end(group)
        held.users += 1

    def leave(self, tenure: Tenure) -> None:
        """Follow a tenure for one address less."""
        if (held := self._of(tenure)) is not None:
            held.users -= 1
            if not held.users:
                self._wake_groups((tenure.group,))

    def lower(self, tenure: Tenure) -> None:
        """Close the group with the next turn, unless other addresses need it open: one address is to be taken off."""
        held = self._of(tenure)
        if tenure.group in self.inherited:
            self.inherited.discard(tenure.group)
            self._moved.add(tenure.group)
        if held is not None and (held.users == 0 or tenure.remaining_seconds <= 0):
            self._moved.add(tenure.group)
            if not held.is_led:
                held.fence_key.open_until = -math.inf

    def plan(self, now: float, wanted: Collection[str], named: Iterable[str] = ()) -> Turn:
        """Return the renewals and closings that are due.

        :param wanted: groups to renew in any case, if they are led.
        :param named: groups that the turn names even if they rest.
        """
        self._wake_groups((*self._moved, *wanted))
        ends = {name: one.tenure.valid_until for name, one in self._awake.items() if one.users}
        live = {name: self._awake[name] for name, end in ends.items() if end > now}
        for name in self._in_the_way(live, now):
            live.pop(name).was_in_the_way = True
        for held in live.values():
            held.is_planned = True
        moved, self._moved = self._moved, set()
        moved |= self._given - live.keys()  # they ended without a notice, and their gate is open still
        self._given = {name for name, held in live.items() if held.tenure.ends_at < math.inf and held.is_led}
        fence_keys = {one.fence_key.name: one.fence_key for one in live.values()}
        fence_keys |= {
            gate.name: gate for lease, gate in self._shared.items() if gate.resting and lease.valid_until > now
        }
        for fence_key in fence_keys.values():
            fence_key.limit = math.inf
        for held in map(live.__getitem__, self._given):
            held.fence_key.limit = min(held.fence_key.limit, held.tenure.ends_at + self._offset)
        renew = {live[name].fence_key.name for name in (moved | set(wanted)) & live.keys()}
        renew.update(
            name for name, fence_key in fence_keys.items() if fence_key.is_due or self._needs_renewal(fence_key, now)
        )
        for name in renew:
            fence_keys[name].is_due = False
        close, self._untied = (moved - live.keys()) | self._untied, set()
        for name in self._awake.keys() - ends.keys():
            held = self._groups.pop(name)
            del self._awake[name]
            self._forget(held)
            close.add(name)  # its addresses may still wait to be taken off
            if held.fence_key.name not in fence_keys:
                close.add(held.fence_key.name)
        for name in named:
            if name not in self._awake and (one := self._groups.get(name)) and one.fence_key.name in fence_keys:
                live[name], ends[name] = one, one.tenure.valid_until
        return Turn(
            until={name: ends[name] + self._offset for name in live}
            | {name: fence_key.valid_until() for name, fence_key in fence_keys.items()},
            renew=renew,
            close=frozenset(close),
            fence_keys={name: held.fence_key.name for name, held in live.items() if held.is_led},
        )

    @staticmethod
    def _in_the_way(live: Mapping[str, HeldGroup], now: float) -> list[str]:
        """Return the groups to close a little before their ends: the gate would close with them, for all others.

        Such a group stays closed while it ends before its lease: the gate may be open for longer by now.
        """
        ending = {
            name: one
            for name, one in live.items()
            if one.tenure.ends_at < math.inf and one.tenure.ends_at - now < (one.tenure.lease.valid_until - now) / 2
        }
        needed = {one.fence_key for name, one in live.items() if name not in ending} if ending else ()
        return [
            name
            for name, one in live.items()
            if (name in ending and (one.fence_key.resting or one.fence_key in needed))
            or (one.was_in_the_way and one.tenure.ends_at < one.tenure.lease.valid_until)
        ]

    def note_opened(self, asked: Iterable[str], opened: Collection[str], until: Mapping[str, float]) -> None:
        """Note which of the `asked` keys are `opened`, and which others opened with them.

        From now on the thread alone renews the open keys, whose ends `until` has. The next turn tries the shut ones.
        """
        now, fence_keys = current_time(), self._fence_keys()
        for name in {*asked, *opened} & fence_keys.keys():
            fence_key = fence_keys[name]
            fence_key.is_shut = name not in opened
            fence_key.open_until = (
                -math.inf if fence_key.is_shut else min(until[name] - self._offset, now + LONGEST_SECONDS)
            )
        for name in (self._awake.keys() & opened) - self._moved:
            held = self._awake[name]
            if held.is_planned and held.users and held.tenure.ends_at == math.inf and held.is_led:
                del self._awake[name]
                held.fence_key.resting += 1
        self._renew_open_keys(now)

    @property
    def shut(self) -> frozenset[str]:
        """Groups that are led and that the fence keeps silent all the same: it could not be opened in time."""
        if not any(fence_key.is_shut for fence_key in self._fence_keys().values()):
            return frozenset()
        return frozenset(filter(self.is_shut, self._groups))

    def is_shut(self, group: str) -> bool:
        """Return whether `group` is one of `shut`."""
        held = self._groups.get(group)
        return held is not None and held.fence_key.is_shut and held.users > 0 and held.tenure.remaining_seconds > 0

    def reopen(self, still_open: Collection[str]) -> None:
        """Renew all keys with the next turn: some groups are closed, or all are."""
        for name, fence_key in self._fence_keys().items():
            fence_key.is_due = True
            if name not in still_open:
                fence_key.open_until = -math.inf
        self._renew_open_keys(current_time())
        self._moved.update(self._awake)
        self._wake()

    def stop(self) -> None:
        """Stop following all tenures."""
        for held in self._groups.values():
            self._forget(held)

    def _of(self, tenure: Tenure) -> HeldGroup | None:
        held = self._groups.get(tenure.group)
        return held if held is not None and held.tenure is tenure else None

    def _fence_keys(self) -> dict[str, FenceKey]:
        gates = {gate.name: gate for gate in self._shared.values()}
        return gates | {held.fence_key.name: held.fence_key for held in self._awake.values()}

    def _wake_groups(self, groups: Iterable[str]) -> None:
        """Include these groups in plans again."""
        for name in groups:
            if name not in self._awake and (held := self._groups.get(name)) is not None:
                self._awake[name] = held
                held.fence_key.resting -= 1

    def _follow(self, tenure: Tenure) -> HeldGroup:
        fence_key = self._shared.get(tenure.lease) or (self._share(tenure.lease) if tenure.shares_lease else None)
        if fence_key is None:
            # or a renewal for the tenure before could close the fence for this one
            self._thread.stop_renewing(tenure.group)
            stop = tenure.follow(partial(self._move, tenure.group))
            return HeldGroup(tenure, FenceKey(tenure.group, partial(self._until, tenure), stop), stop)
        fence_key.groups += 1
        return HeldGroup(tenure, fence_key, tenure.follow_end(partial(self._end, tenure.group)))

    def _share(self, lease: Lease) -> FenceKey | None:
        """Take a gate for a lease; None if all are in use, so that each group is opened by itself."""
        taken = {fence_key.name for fence_key in self._shared.values()}
        name = next((name for name in GATE_NAMES if name not in taken), None)
        if name is None:
            return None
        self._thread.stop_renewing(name)
        fence_key = self._shared[lease] = FenceKey(
            name, lambda: lease.valid_until + self._offset, lease.follow(partial(self._renewed, lease))
        )
        return fence_key

    def _forget(self, held: HeldGroup) -> None:
        held.stop()
        if held.is_led:
            held.fence_key.groups -= 1
            if not held.fence_key.groups:
                held.fence_key.stop()
                self._shared.pop(held.tenure.lease, None)

    def _move(self, group: str, valid_until: float) -> None:
        """Renew a group with a lease of its own, or wake the planner for its end."""
        if valid_until > current_time() and self._thread.renews(group):
            self._thread.renew()
            return
        self._thread.stop_renewing(group)
        self._moved.add(group)
        self._wake()

    def _renewed(self, lease: Lease, valid_until: float) -> None:
        """Renew all groups of a lease."""
        gate, goes_on = self._shared[lease], valid_until > current_time()
        if goes_on and self._thread.renews(gate.name):
            self._thread.renew()
            if self._given:  # they limit the gate, and may be in the way by now
                self._wake()
            return
        self._thread.stop_renewing(gate.name)
        gate.is_due = True
        if not goes_on:
            self._moved.update(name for name, held in self._groups.items() if held.fence_key is gate)
        self._wake()

    def _end(self, group: str) -> None:
        """Queue the closing of a group that is given away; the thread stops renewing its lease until that is planned.

        The others stay open for as long as the lease was last renewed for, which is much longer.
        """
        fence_key = self._groups[group].fence_key
        self._thread.stop_renewing(fence_key.name)
        fence_key.open_until = -math.inf
        self._given.add(group)
        self._moved.add(group)
        self._wake()

    def _needs_renewal(self, fence_key: FenceKey, now: float) -> bool:
        """Whether the fence opens for less time than it might: it never does for longer than LONGEST_SECONDS."""
        valid_until = fence_key.valid_until() - self._offset
        return self._is_fenced and fence_key.open_until < min(valid_until, now + LONGEST_SECONDS / 2)

    def _renew_open_keys(self, now: float) -> None:
        used = {held.fence_key.name: held.fence_key for held in self._awake.values() if held.users}
        used |= {gate.name: gate for gate in self._shared.values() if gate.resting}
        for name in self._given & self._moved & self._groups.keys():  # their ends are in no `limit` yet
            used.pop(self._groups[name].fence_key.name, None)
        # The thread keeps today's limit: a plan lifts it before the groups are closed that it is for.
        self._thread.set_renewing(
            {name: partial(it.valid_until, it.limit) for name, it in used.items() if it.open_until > now}
        )

    def _until(self, tenure: Tenure) -> float:
        """Return until when a tenure lasts, by time.monotonic(). May be called from any thread."""
        return tenure.valid_until + self._offset
