"""The timed keys that open a group or a gate of the fence: the two steps of a renewal, which `tables.py` explains."""

from __future__ import annotations

import errno
import math
import time
from typing import TYPE_CHECKING, NamedTuple

from attrs import define, field

from kubevip_announce_arp._fence.tables import CLOSED

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from kubevip_announce_arp._fence.tables import FenceTables, Key
    from kubevip_netfilter.nftables import Change
    from kubevip_netfilter.nftables_socket import NftablesSocket

#: One jiffy of the kernel in seconds: 1, 4 or 10 ms. Lifetimes are counted in it.
TICK_SECONDS = time.clock_getres(6)  # CLOCK_MONOTONIC_COARSE, which the time module does not name
#: How much earlier than asked an element ends: the kernel's rounding, and room for a commit that takes its time.
MARGIN_SECONDS = 2 * TICK_SECONDS + 0.002
#: No element lives longer, so that a tenure without an end is renewed as well.
LONGEST_SECONDS = 5.0
_SHORTEST_SECONDS = 2 * TICK_SECONDS  # kernels before 6.12 take less than a tick for "without end"
_TRIES = 3


@define
class FencedGroup:
    """A group: its number, its addresses, the slot that counts (None: closed), the slots that may have an element.

    `is_settled` is false while the result of the last switch is unknown.
    """

    number: int
    addresses: set[bytes] = field(factory=set[bytes])
    slot: int | None = None
    dirty: set[int] = field(factory=set[int])
    is_settled: bool = True
    gate: int | None = None
    """The gate that opens the group, too; None: the group has to be renewed itself."""
    has_chains: bool = True
    """Whether the group has chains of its own. Without them only a gate can open it."""

    @property
    def chains(self) -> int:
        """The number of the chains that its addresses lead to."""
        return self.number if self.has_chains else self.gate or CLOSED

    @property
    def spare(self) -> int:
        """The slot that does not count."""
        return 0 if self.slot is None else self.slot ^ 1

    @property
    def spare_key(self) -> Key:
        """The key that does not count."""
        return self.number, self.spare


class Renewal(NamedTuple):
    """Which groups are open after a renewal, and which of them had run out before it reached the kernel."""

    opened: frozenset[str]
    lapsed: frozenset[str] = frozenset()


class Keys:
    """Renews and closes the keys of `groups`. Its methods raise OSError when the kernel refuses.

    :param restore: puts the tables back, closed, if they are gone; returns whether they were.
    """

    def __init__(
        self,
        groups: Mapping[str, FencedGroup],
        tables: FenceTables,
        netlink: NftablesSocket,
        clock: Callable[[], float],
        restore: Callable[[], bool],
    ) -> None:
        self._groups, self._tables, self._netlink, self._clock, self._restore = groups, tables, netlink, clock, restore
        self._ends: dict[Key, float] = {}  # when each key that was begun runs out

    def renew(self, until: Mapping[str, float], longest_seconds: float) -> Renewal:
        """Let a key of each group count until its time, for `longest_seconds` at most; see `Fence.renew`."""
        names = [name for name in until if name in self._groups]
        opened: set[str] = set()
        lapsed: set[str] = set()
        slack = 0.0
        for _ in range(_TRIES):
            if unsettled := [name for name in names if not self._groups[name].is_settled]:
                self.close(unsettled)
            began = self._clock()
            left = {name: until[name] - began - slack for name in names if name not in opened}
            lifetimes = {
                name: ms
                for name, seconds in left.items()
                if (ms := _lifetime_ms(min(seconds, longest_seconds + MARGIN_SECONDS)))
            }
            if not lifetimes:
                break
            if not self._begin(lifetimes):
                continue
            now = self._clock()
            slack = 2 * (now - began)  # should this have taken too long, the next try expects it
            sound = [name for name, ms in lifetimes.items() if _ends_in_time(now, ms, until[name])]
            over = {name for name in sound if self._has_run_out(self._groups[name], now)}
            self._ends |= {self._groups[name].spare_key: now + ms / 1000 for name, ms in lifetimes.items()}
            self.close(over)
            switched = self._switch([name for name in sound if name not in over])
            opened.update(switched)
            if len(opened) == len(names):  # nearly always
                break
            lapsed.update(name for name in sound if name not in switched)
        self.close(name for name in names if name not in opened and self._groups[name].slot is not None)
        return Renewal(opened=frozenset(opened), lapsed=frozenset(lapsed))

    def is_alive(self, name: str) -> bool:
        """Return whether the kernel still renews the key that counts for a group. The caller closes the group then."""
        return self._begin({name: 1000}) and bool(self._switch([name]))

    def close(self, names: Iterable[str]) -> None:
        """Make no key of these groups count."""
        groups = [self._groups[name] for name in names]
        if groups and self.commit(self._tables.close(group.number for group in groups)):
            for group in groups:
                group.slot, group.is_settled = None, True

    def commit(self, changes: Sequence[Change]) -> bool:
        """Commit; where the tables are gone put all of them back, closed, and return False."""
        try:
            self._netlink.commit(changes)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EEXIST) or not self._restore():
                raise
            return False
        return True

    def _has_run_out(self, group: FencedGroup, now: float) -> bool:
        """Return whether the kernel would refuse a switch.

        A refusal is costly: the kernel then waits for an RCU grace period, for up to 350 ms on a busy machine.
        """
        return group.slot is not None and self._ends.get((group.number, group.slot), math.inf) <= now

    def _begin(self, lifetimes: Mapping[str, int]) -> bool:
        """Let the spare keys live; return False if the tables had to be put back instead."""
        groups = {self._groups[name].spare_key: self._groups[name] for name in lifetimes}
        dirty = [key for key, group in groups.items() if group.spare in group.dirty]
        for group in groups.values():
            group.dirty.add(group.spare)
        changes = self._tables.begin(dict(zip(groups, lifetimes.values(), strict=True)))
        return self.commit([*self._tables.discard(dirty), *changes] if dirty else changes)

    def _switch(self, names: list[str]) -> list[str]:
        """Make the spare keys count in one transaction, or singly if one ran out; return the groups that switched."""
        if not names:
            return []
        groups = [self._groups[name] for name in names]
        counting = [(group.number, group.slot) for group in groups if group.slot is not None]
        for group in groups:
            group.is_settled = False
        try:
            self._netlink.commit(self._tables.switch([group.spare_key for group in groups], counting))
        except OSError as error:
            if error.errno != errno.ENOENT:
                raise
            for group in groups:
                group.is_settled = True
            if self._restore():
                return []
            if len(names) > 1:
                return [done for name in names for done in self._switch([name])]
            self.close(names)
            return []
        for group in groups:
            if group.slot is not None:
                group.dirty.discard(group.slot)
            group.slot, group.is_settled = group.spare, True
        return names


def _ends_in_time(now: float, lifetime_ms: int, until: float) -> bool:
    """Return whether an element that began before `now` has ended by `until`; a tick is for the kernel's rounding."""
    return now + lifetime_ms / 1000 + TICK_SECONDS <= until


def _lifetime_ms(seconds: float) -> int:
    """Return for how long an element may live when so much is left; 0 when it is not worth it."""
    seconds -= MARGIN_SECONDS
    return int(seconds * 1000) if seconds >= _SHORTEST_SECONDS else 0
