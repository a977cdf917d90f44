"""Renews the keys of the fence.

A key is an element of an nftables set that the kernel removes when its lifetime ends. The rules let the traffic of a
group of virtual IPs pass (the group is "open") only while its keys exist. A gate has keys like a group, but opens all
groups that share one lease. `fence.py` calls this module at each renewal of a lease.

**The guarantee.** No stop of the process, at any instruction and for any time, leaves a group open after its lease.

**The difficulty.** The kernel accepts a lifetime, not an end time. The lifetime starts too late if the process stops
between computing and sending it, or if the order (the control packet that writes a key) waits in the kernel. So no
single write is safe.

**The protocol.** A group has two keys, and passes only while *both* are alive. One of them is its *guard*: it is known
to be absent or to end within the lease, and no order for it is under way. The other one, the *spare*, may be anything.

    1. Write the spare. If that comes late, the guard still ends in time.
    2. Wait until the kernel has confirmed the write, and *then* read the clock. The spare ends one lifetime after this
       reading at the latest. If that is beyond the lease, begin again with a shorter lifetime.
    3. The spare is the guard from now on. Write the former guard. If that comes late, the new guard ends in time.

So no order ever writes the guard. A closed group has no keys, which makes either one a guard, and is opened by the same
steps. A group stays open without interruption as long as step 3 comes before the former guard ends.

An order that the kernel does not confirm may still arrive, and would then write a key that has become the guard. So
the fence sends no further order to those tables: it replaces them by closed ones with another secret. It first waits
for as long as the keys last, because on a busy CPU this real-time process itself delays ksoftirqd, and so the order.

Keys are written in place. Deleting and adding them would fill the set with dead elements, which the kernel cannot
collect while other programs commit one transaction after the other. Closing a group does delete its keys. The kernel's
hash table may refuse a key while 16 dead elements share its bucket, as after dozens of moves within a second. That
order is not confirmed, so the tables are replaced as above.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, NamedTuple

from attrs import define, field

from kubevip_announce_arp._address.fence.tables import CLOSED, DELETE_KEY, LIFETIMES_MS, TICK_SECONDS, order

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

#: The minimum by which a key expires early. It covers the kernel's rounding and a slow order.
MARGIN_SECONDS = 2 * TICK_SECONDS + 0.002
#: The maximum lifetime of a key. So even a tenure without an end has to be renewed.
LONGEST_SECONDS = 5.0
_TRIES = 3


@define
class FencedGroup:
    """A group: its number, its addresses, and what is known of its keys."""

    number: int
    addresses: set[bytes] = field(factory=set[bytes])
    gate: int | None = None
    """The gate that opens the group, too; None: the group has to be renewed itself."""
    has_chains: bool = True
    """Whether the group has chains of its own. Without them only a gate can open it."""
    guard: int = 0
    """Which of the two keys is the guard: 0 or 1."""
    guard_ends_by: float = 0.0
    """The latest time at which the guard key expires; 0 if the group is closed."""
    open_until: float = 0.0
    """Until when both keys are alive, to within one tick (jiffy) of the kernel."""

    @property
    def chains(self) -> int:
        """The number of the chains that the group's addresses jump to."""
        return self.number if self.has_chains else self.gate or CLOSED

    def note_closed(self) -> None:
        """Note that both keys are gone."""
        self.guard_ends_by = 0.0
        self.open_until = 0.0


class Renewal(NamedTuple):
    """Which groups are open after a renewal, and which had `lapsed`: expired before the renewal arrived."""

    opened: frozenset[str]
    lapsed: frozenset[str] = frozenset()


class Keys:
    """Renews and closes the keys of `groups`. Its methods raise OSError when the kernel refuses.

    :param carry_out: sends orders, and returns True if the kernel confirmed all. Otherwise it installs new, closed
        tables, and returns False.
    """

    def __init__(
        self,
        groups: Mapping[str, FencedGroup],
        carry_out: Callable[[Sequence[bytes]], bool],
        clock: Callable[[], float],
    ) -> None:
        self._groups = groups
        self._carry_out = carry_out
        self._clock = clock

    def renew(self, until: Mapping[str, float], longest_seconds: float) -> Renewal:
        """Keep each group open until its time, for `longest_seconds` at most; see `Fence.renew`."""
        groups = {name: self._groups[name] for name in until if name in self._groups}
        opened: set[str] = set()
        lapsed: set[str] = set()
        slack = 0.0
        for _ in range(_TRIES):
            began = self._clock()
            lifetimes = dict[str, int]()
            for name in groups.keys() - opened:
                ms = lifetime_ms(min(until[name] - began - slack - MARGIN_SECONDS, longest_seconds))
                if ms and _gains_nothing(groups[name], began + ms / 1000, until[name]):
                    opened.add(name)
                elif ms:
                    lifetimes[name] = ms
            if not lifetimes:
                break

            if not self._write_spares(lifetimes):  # step 1
                opened.clear()
                continue

            now = self._clock()  # step 2
            slack = 2 * (now - began)  # if this attempt took too long, the next one allows for that
            for name, ms in lifetimes.items():
                groups[name].open_until = min(groups[name].open_until, began + ms / 1000)
            in_time = {name: ms for name, ms in lifetimes.items() if ends_by(now, ms) <= until[name]}
            for name, ms in in_time.items():
                groups[name].guard ^= 1
                groups[name].guard_ends_by = ends_by(now, ms)

            if not self._write_spares(in_time):  # step 3
                opened.clear()
                continue
            now = self._clock()
            for name, ms in in_time.items():
                if 0 < groups[name].open_until <= now:
                    lapsed.add(name)
                groups[name].open_until = began + ms / 1000
                if now < groups[name].open_until:
                    opened.add(name)
            if len(opened) == len(groups):  # nearly always
                break

        # A group whose renewal came too late for this lease stays open by its earlier keys.
        opened.update([name for name in groups.keys() - opened if _is_open(groups[name], self._clock(), until[name])])
        if not self.close(name for name, group in groups.items() if name not in opened and group.guard_ends_by):
            opened.clear()
        return Renewal(opened=frozenset(opened), lapsed=frozenset(lapsed))

    def close(self, names: Iterable[str]) -> bool:
        """Delete both keys of these groups. Return False if the tables had to be replaced, which closes all groups."""
        groups = [self._groups[name] for name in names]
        for group in groups:
            group.open_until = 0.0  # so that a lost order is not awaited for as long as these keys last
        is_done = self._carry_out([order(DELETE_KEY, group.number, slot) for group in groups for slot in (0, 1)])
        for group in groups:
            group.note_closed()
        return is_done

    def have_lasted(self, since: float) -> bool:
        """Return whether some groups were open at that time, and all of them still are."""
        ends = [group.open_until for group in self._groups.values() if group.open_until > since]
        return self._clock() < min(ends, default=0.0)

    def _write_spares(self, lifetimes_ms: Mapping[str, int]) -> bool:
        """Give the spare key of each group a lifetime. Return False if the tables had to be replaced."""
        groups = self._groups
        return self._carry_out([order(ms, groups[it].number, groups[it].guard ^ 1) for it, ms in lifetimes_ms.items()])


def ends_by(now: float, lifetime_ms: int) -> float:
    """Return when a key that was written before `now` has ended at the latest; a tick is for the kernel's rounding."""
    return now + lifetime_ms / 1000 + TICK_SECONDS


def lifetime_ms(seconds: float) -> int:
    """Return the longest lifetime that the tables offer and that does not exceed `seconds`; 0 if there is none."""
    shorter = bisect_right(LIFETIMES_MS, seconds * 1000)
    return LIFETIMES_MS[shorter - 1] if shorter else 0


def _is_open(group: FencedGroup, now: float, until: float) -> bool:
    """Return whether a group is open now, and closes by itself in time."""
    return now < group.open_until and group.guard_ends_by <= until


def _gains_nothing(group: FencedGroup, new_end: float, until: float) -> bool:
    """Return whether a group is already open for that long. With many leases, most are unchanged at a renewal."""
    return new_end <= group.open_until + TICK_SECONDS and group.guard_ends_by <= until
