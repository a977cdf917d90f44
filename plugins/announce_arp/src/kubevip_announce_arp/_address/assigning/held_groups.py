"""Decides until when the fence is open for each group of virtual IPs that this node holds.

`reconciler.py` asks for a plan before each job (one batch of changes), and the "kernel thread" makes the blocking
system calls of that job.

The fence is open for a group while a timed key exists in the kernel. A group normally has its own key. If an election
renews one lease for many groups, they share a key, called a gate. A renewal then costs the same for any number of
groups. So does planning, because it skips resting groups (see the table).

A plan lists the keys that the kernel thread opens and closes in one job. Safety depends on none of the steps below: a
key that is not renewed expires in the kernel before its lease ends.

A group is in one of these states:

    state      kept in                meaning
    ---------  ---------------------  -------------------------------------------------------------------------
    unknown                           This node holds no address of the group.
    inherited  `inherited`            The process before an upgrade left the group open; no address is held yet.
    awake      `_awake`               Every plan examines the group.
    resting    `_groups` alone        The group's gate is open, and renewing the gate is all that the group needs.
    given up   `_awake`, `_given_up`  The tenure ends before its lease, and limits the gate until the group is closed.

    from               to       changed by                when
    -----------------  -------  ------------------------  ---------------------------------------------------
    unknown, inherited awake    `join`                    the first address of a tenure is held
    inherited          unknown  `note_removal`            an adopted address is removed; the next plan closes it
    awake              resting  `note_opened`             the thread has opened its gate for this tenure
    resting            awake    `join`, `leave`, `plan`   a new tenure, no address left, or something is due
    awake, resting     given up `_end`, from the tenure   the election gives the group to another node
    awake, given up    unknown  `plan`                    no address of it is held; that plan closes it

A key, whether a group's own or a gate, is renewed either by a plan or directly by the kernel thread:

    state     kept in                        renewed by              left when
    --------  -----------------------------  ----------------------  -----------------------------------------
    planned   `open_until` is past, `is_due` the next plan           `note_opened` has the outcome
    open      `KernelThread.renews`          the thread alone        its lease ends, a group of it is given
                                                                     away, or `reopen` follows a failure
    shut      `is_shut`                      every plan, until open  `note_opened` finds it open

`_changed` names the groups that the next plan has to renew or close, in any state. All of this runs in the event loop;
the thread only calls `FenceKey.valid_until`.
"""

from __future__ import annotations

import math
from functools import partial
from typing import TYPE_CHECKING

from anyio import current_time
from attrs import define, frozen

from kubevip.errors import AnnounceError
from kubevip_announce_arp._address.fence.fence import GATE_NAMES
from kubevip_announce_arp._address.fence.keys import LONGEST_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from kubevip import Lease, Tenure
    from kubevip_announce_arp._address.assigning.kernel_thread import KernelThread


@define(eq=False)
class FenceKey:
    """A key that opens the fence: a group's own, or a gate for all groups of a lease.

    `limit` is the earliest end, by time.monotonic(), of a group that was given up and is not closed yet. The key must
    not stay open beyond that time, even for its other groups. `is_shut` means that the last attempt to open the key
    failed. `is_due` makes the next job renew the key in any case. `groups` counts the groups that use the key, and
    `resting` counts how many of them are resting.
    """

    name: str
    lasts_until: Callable[[], float]
    """Returns the end of the tenure or the lease, by time.monotonic()."""
    stop: Callable[[], None]
    """Stops following the tenure or the lease."""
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
    """Stops following the tenure."""
    users: int = 0
    """How many addresses of the group are held."""
    was_blocking: bool = False
    """Whether the group was closed early, because its end would have closed a shared gate (`_find_blocking`)."""
    is_planned: bool = False
    """Whether a plan has included the group. Until then, an open fence belongs to the previous tenure."""

    @property
    def uses_gate(self) -> bool:
        """Whether a gate opens the fence for the group, and perhaps for other groups."""
        return self.fence_key.name in GATE_NAMES


@frozen(kw_only=True)
class FencePlan:
    """The changes that the fence needs now. Resting groups are left out.

    `until` says how long each group and key may stay open. `renew` has the keys to renew, and `close` the groups and
    keys to close. `fence_keys` maps each group that shares a lease to its gate.
    """

    until: Mapping[str, float]
    renew: set[str]
    close: frozenset[str]
    fence_keys: Mapping[str, str]

    def key_of(self, group: str) -> str:
        """Return the name of the key that opens the fence for a group."""
        return self.fence_keys.get(group, group)


class HeldGroups:
    """Follows tenures. An ordinary renewal goes directly to the kernel thread; any other change causes a new plan.

    :param is_fenced: whether there is a fence to renew.
    :param offset: by how much a reading of time.monotonic() is ahead of the event loop's time.
    :param wake: called when there is something to plan.
    """

    def __init__(self, thread: KernelThread, *, is_fenced: bool, offset: float, wake: Callable[[], None]) -> None:
        self._thread = thread
        self._is_fenced = is_fenced
        self._offset = offset
        self._wake = wake
        self._groups: dict[str, HeldGroup] = {}
        self._awake: dict[str, HeldGroup] = {}  # the groups that are not resting
        self._shared: dict[Lease, FenceKey] = {}  # the gate of each shared lease
        self._changed: set[str] = set()
        self._changed_gate: set[str] = set()  # groups to close first: their former gate may serve another lease soon
        self._given_up: set[str] = set()  # groups that were given up although their lease continues
        self.inherited: set[str] = set()
        """Groups that the previous process left open, and of which this process has not held an address yet."""

    def join(self, tenure: Tenure) -> None:
        """Count one more address in a tenure, and start following the tenure if it is new."""
        group = tenure.group
        held = self._groups.get(group)
        if held is None or held.tenure is not tenure:
            before = held
            if before is not None:
                self._wake_groups((group,))
                self._forget(before)
            held = self._groups[group] = self._awake[group] = self._follow(tenure)
            if before is not None and before.fence_key.name != held.fence_key.name:
                self._changed_gate.add(group)
            self.inherited.discard(group)
            if tenure.ends_at < math.inf and held.uses_gate:
                self._end(group)
        held.users += 1

    def leave(self, tenure: Tenure) -> None:
        """Count one address less in a tenure."""
        held = self._of(tenure)
        if held is not None:
            held.users -= 1
            if not held.users:
                self._wake_groups((tenure.group,))

    def note_removal(self, tenure: Tenure) -> None:
        """Note that an address is about to be removed. The next job closes its group, unless the group is needed."""
        held = self._of(tenure)
        if tenure.group in self.inherited:
            self.inherited.discard(tenure.group)
            self._changed.add(tenure.group)
        if held is not None and (held.users == 0 or tenure.remaining_seconds <= 0):
            self._changed.add(tenure.group)
            if not held.uses_gate:
                held.fence_key.open_until = -math.inf

    def plan(self, now: float, wanted: Collection[str], named: Iterable[str] = ()) -> FencePlan:
        """Return the renewals and closings that are due.

        :param wanted: groups to renew in any case, if this node still holds them.
        :param named: groups to include in the plan even if they are resting.
        """
        self._wake_groups((*self._changed, *wanted))
        ends = {name: one.tenure.valid_until for name, one in self._awake.items() if one.users}
        live = {name: self._awake[name] for name, end in ends.items() if end > now}
        for name in self._find_blocking(live, now):
            live.pop(name).was_blocking = True
        for held in live.values():
            held.is_planned = True
            held.was_blocking = False

        changed = self._changed
        self._changed = set()
        changed |= self._given_up - live.keys()  # these ended without a notification, and their gate is still open
        self._given_up = {name for name, held in live.items() if held.tenure.ends_at < math.inf and held.uses_gate}

        # Find the keys in use. A group that was given up limits how long its gate may stay open.
        fence_keys = {one.fence_key.name: one.fence_key for one in live.values()}
        fence_keys |= {
            gate.name: gate for lease, gate in self._shared.items() if gate.resting and lease.valid_until > now
        }
        for fence_key in fence_keys.values():
            fence_key.limit = math.inf
        for held in map(live.__getitem__, self._given_up):
            held.fence_key.limit = min(held.fence_key.limit, held.tenure.ends_at + self._offset)

        renew = {live[name].fence_key.name for name in (changed | set(wanted)) & live.keys()}
        renew.update(
            name for name, fence_key in fence_keys.items() if fence_key.is_due or self._needs_renewal(fence_key, now)
        )
        for name in renew:
            fence_keys[name].is_due = False

        # Close the groups that have ended, and forget those without addresses.
        close = (changed - live.keys()) | self._changed_gate
        self._changed_gate = set()
        for name in self._awake.keys() - ends.keys():
            held = self._groups.pop(name)
            del self._awake[name]
            self._forget(held)
            close.add(name)  # its addresses may still be waiting for removal
            if held.fence_key.name not in fence_keys:
                close.add(held.fence_key.name)

        for name in named:
            if name not in self._awake and (one := self._groups.get(name)) and one.fence_key.name in fence_keys:
                live[name] = one
                ends[name] = one.tenure.valid_until
        return FencePlan(
            until={name: ends[name] + self._offset for name in live}
            | {name: fence_key.valid_until() for name, fence_key in fence_keys.items()},
            renew=renew,
            close=frozenset(close),
            fence_keys={name: held.fence_key.name for name, held in live.items() if held.uses_gate},
        )

    @staticmethod
    def _find_blocking(live: Mapping[str, HeldGroup], now: float) -> list[str]:
        """Return the groups to close slightly early, because their end would close a gate that other groups need.

        Such a group stays closed as long as its tenure ends before its lease, because the gate may have been renewed
        beyond the end of the tenure by now.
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
            or (one.was_blocking and one.tenure.ends_at < one.tenure.lease.valid_until)
        ]

    def note_opened(self, asked: Iterable[str], opened: Collection[str], until: Mapping[str, float]) -> None:
        """Record which of the `asked` keys are now `opened`, and which groups opened with them.

        From now on the kernel thread renews the open keys by itself. `until` has their end times. The next job retries
        the keys that stayed shut.
        """
        now = current_time()
        fence_keys = self._fence_keys()
        for name in {*asked, *opened} & fence_keys.keys():
            fence_key = fence_keys[name]
            fence_key.is_shut = name not in opened
            fence_key.open_until = (
                -math.inf if fence_key.is_shut else min(until[name] - self._offset, now + LONGEST_SECONDS)
            )
        for name in (self._awake.keys() & opened) - self._changed:
            held = self._awake[name]
            if held.is_planned and held.users and held.tenure.ends_at == math.inf and held.uses_gate:
                del self._awake[name]
                held.fence_key.resting += 1
        self._renew_open_keys(now)

    def find_gate_limits(self) -> dict[str, float]:
        """Return until when each gate with a given-up group may be open now, by time.monotonic().

        The thread learns that only from the next plan, which a handover does not wait for. Such a group need not be
        leaving: raft gives a group an end of its own while any voter refuses it, and keeps moving that end.

        :raises AnnounceError: when a gate cannot be renewed before the next plan, or a held group would stay closed.
        """
        ends: dict[str, float] = {}
        for name in self._given_up & self._groups.keys():
            held = self._groups[name]
            gate = held.fence_key.name
            end = held.tenure.valid_until if held.is_planned else -math.inf
            ends[gate] = min(end, ends.get(gate, math.inf))
        now = current_time()
        is_closed_early = any(
            held.was_blocking and held.users and now < held.tenure.ends_at for held in self._awake.values()
        )
        if is_closed_early or any(end <= now for end in ends.values()):
            raise AnnounceError("the addresses cannot be handed over while a group starts or stops here; try again")
        return {gate: end + self._offset for gate, end in ends.items()}

    @property
    def shut(self) -> frozenset[str]:
        """The groups that this node holds, but that the fence blocks because it could not be opened in time."""
        if not any(fence_key.is_shut for fence_key in self._fence_keys().values()):
            return frozenset()
        return frozenset(filter(self.is_shut, self._groups))

    def is_shut(self, group: str) -> bool:
        """Return whether `group` is one of `shut`."""
        held = self._groups.get(group)
        return held is not None and held.fence_key.is_shut and held.users > 0 and held.tenure.remaining_seconds > 0

    def reopen(self, still_open: Collection[str]) -> None:
        """Make the next job renew all keys, because some or all groups were closed unexpectedly."""
        for name, fence_key in self._fence_keys().items():
            fence_key.is_due = True
            if name not in still_open:
                fence_key.open_until = -math.inf
        self._renew_open_keys(current_time())
        self._changed.update(self._awake)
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
        """Start following a new tenure. Its group uses the gate of its lease if possible, or else a key of its own."""
        fence_key = self._shared.get(tenure.lease) or (self._share(tenure.lease) if tenure.shares_lease else None)
        if fence_key is None:
            # Otherwise a renewal for the previous tenure could close the fence for the new tenure.
            self._thread.stop_renewing(tenure.group)
            stop = tenure.follow(partial(self._on_end_changed, tenure.group))
            return HeldGroup(tenure, FenceKey(tenure.group, partial(self._until, tenure), stop), stop)
        fence_key.groups += 1
        return HeldGroup(tenure, fence_key, tenure.follow_end(partial(self._end, tenure.group)))

    def _share(self, lease: Lease) -> FenceKey | None:
        """Allocate a gate for a lease. Return None if all gates are in use: each group then gets its own key."""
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
        if held.uses_gate:
            held.fence_key.groups -= 1
            if not held.fence_key.groups:
                held.fence_key.stop()
                self._shared.pop(held.tenure.lease, None)

    def _on_end_changed(self, group: str, valid_until: float) -> None:
        """Handle a new end time of a group that has its own key: renew the key, or request a plan."""
        if valid_until > current_time() and self._thread.renews(group):
            self._thread.renew()
            return
        self._thread.stop_renewing(group)
        self._changed.add(group)
        self._wake()

    def _renewed(self, lease: Lease, valid_until: float) -> None:
        """Renew all groups of a lease."""
        gate = self._shared[lease]
        is_valid = valid_until > current_time()
        if is_valid and self._thread.renews(gate.name):
            self._thread.renew()
            if self._given_up:  # these groups limit the gate, and may have to be closed early by now
                self._wake()
            return
        self._thread.stop_renewing(gate.name)
        gate.is_due = True
        if not is_valid:
            self._changed.update(name for name, held in self._groups.items() if held.fence_key is gate)
        self._wake()

    def _end(self, group: str) -> None:
        """Queue the closing of a group that was given up. The thread stops renewing its gate until the next plan.

        The gate's other groups stay open meanwhile, because the last renewal lasts much longer than that.
        """
        fence_key = self._groups[group].fence_key
        self._thread.stop_renewing(fence_key.name)
        fence_key.open_until = -math.inf
        self._given_up.add(group)
        self._changed.add(group)
        self._wake()

    def _needs_renewal(self, fence_key: FenceKey, now: float) -> bool:
        """Return whether a key could be open for longer than it is. No key is opened beyond LONGEST_SECONDS."""
        valid_until = fence_key.valid_until() - self._offset
        return self._is_fenced and fence_key.open_until < min(valid_until, now + LONGEST_SECONDS / 2)

    def _renew_open_keys(self, now: float) -> None:
        used = {held.fence_key.name: held.fence_key for held in self._awake.values() if held.users}
        used |= {gate.name: gate for gate in self._shared.values() if gate.resting}
        for name in self._given_up & self._changed & self._groups.keys():  # their ends are in no `limit` yet
            used.pop(self._groups[name].fence_key.name, None)
        # The thread gets a copy of the current limit, because a plan lifts the limit before the groups that caused it
        # are closed.
        self._thread.set_renewing(
            {name: partial(it.valid_until, it.limit) for name, it in used.items() if it.open_until > now}
        )

    def _until(self, tenure: Tenure) -> float:
        """Return until when a tenure lasts, by time.monotonic(). May be called from any thread."""
        return tenure.valid_until + self._offset
