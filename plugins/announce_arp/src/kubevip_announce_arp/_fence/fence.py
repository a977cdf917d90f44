"""The fence of one instance: which groups it lets through, until when. Synchronous; runs in a thread of its own.

Guarantee: an element that counts never outlives the `valid_until` it was made for, whatever stops the process and for
how long; `tables.py` says how. Not guaranteed: that it lives until then. It ends early by up to `MARGIN_SECONDS`.
When somebody removes the tables nothing is fenced until `check` or the next renewal has put them back.
"""

from __future__ import annotations

import errno
import time
from typing import TYPE_CHECKING, Any, NamedTuple

from attrs import asdict, define, field

from kubevip_announce_arp._fence.tables import FAMILIES, GATES, LAYOUT, FenceTables, Key, base_rules
from kubevip_netfilter.nftables import ARP, INET, keys_of

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from kubevip_netfilter.nftables import Change
    from kubevip_netfilter.nftables_socket import NftablesSocket

#: One jiffy of the kernel in seconds: 1, 4 or 10 ms. Lifetimes are counted in it.
TICK_SECONDS = time.clock_getres(6)  # CLOCK_MONOTONIC_COARSE, which the time module does not name
#: How much earlier than asked an element ends: the kernel's rounding, and room for a commit that takes its time.
MARGIN_SECONDS = 2 * TICK_SECONDS + 0.002
#: No element lives longer, so that a tenure without an end is renewed as well.
LONGEST_SECONDS = 5.0
_SHORTEST_SECONDS = 2 * TICK_SECONDS  # kernels before 6.12 take less than a tick for "without end"
#: The gates, as `renew` and `lead` know them.
GATE_NAMES = ("lease #1", "lease #2")
_TRIES = 3
_PROBE = "probe"
#: The group of what a process before this one fenced. Nobody opens it; no configured group can have such a name.
_LEFT = "left #1"
_PROBE_SECONDS = (0.022, 0.1, 0.5, 2.0)


@define
class _FencedGroup:
    """A group: its number, its addresses, the slot that counts (None: closed), the slots that may have an element.

    `is_settled` is false while it is not known what the kernel made of the last switch.
    """

    number: int
    addresses: set[bytes] = field(factory=set[bytes])
    slot: int | None = None
    dirty: set[int] = field(factory=set[int])
    is_settled: bool = True
    gate: int | None = None
    """The gate that opens it, too; None: it has to be renewed itself."""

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


class FenceError(Exception):
    """The kernel does not do what a fence needs."""


class Fence:
    """The fence of one instance of kubevip. Groups and addresses are closed until they are renewed.

    :param clock: a reading in seconds of the clock that `valid_until` is given in; time.monotonic but in tests.
    """

    def __init__(
        self, tables: FenceTables, netlink: NftablesSocket, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._tables, self._netlink, self._clock = tables, netlink, clock
        self._groups = _gates()
        self._parked: set[bytes] = set()
        self._generation = 0
        self.installs = 0
        """How often the tables were put in place; grows when somebody removed them."""

    def inherit(self, parked: Iterable[bytes]) -> None:
        """Begin with addresses that a process before this one fenced, and another program keeps on this machine.

        To be called before `install`, so that this machine never says meanwhile that it has them.
        """
        self._parked.update(parked)
        if self._parked:
            self._groups[_LEFT] = _FencedGroup(number=0, addresses=set(self._parked))

    def describe(self) -> dict[str, object]:
        """Return what `adopt` needs to go on with the tables, JSON-compatible."""
        groups = {
            name: {**asdict(group), "addresses": [it.hex() for it in group.addresses], "dirty": [*group.dirty]}
            for name, group in self._groups.items()
        }
        return {"layout": LAYOUT, "groups": groups, "parked": [it.hex() for it in self._parked]}

    def adopt(self, described: Mapping[str, Any]) -> bool:
        """Go on with the tables that a process before this one left open; False: they are others, and nothing changed.

        To be called in the place of `install`. What is open closes by itself when it was meant to, unless renewed.

        :raises OSError: when the kernel refuses to say what is there.
        """
        generation = self._netlink.generation() - self._netlink.commits
        if described["layout"] != LAYOUT or not self._is_whole():
            return False
        groups = {
            name: _FencedGroup(
                **{**group, "addresses": {*map(bytes.fromhex, group["addresses"])}, "dirty": {*group["dirty"]}}
            )
            for name, group in described["groups"].items()
        }
        first, second = GATE_NAMES
        if any(group.gate == groups[second].number for group in groups.values()):
            groups[first], groups[second] = groups[second], groups[first]  # the next lease gets the first one
        self._groups, self._generation = groups, generation
        self._parked = {*map(bytes.fromhex, described["parked"])}
        return True

    def install(self) -> None:
        """Replace the tables by new ones with all known groups and addresses, all closed, in one transaction.

        :raises OSError: when the kernel refuses.
        """
        changes = self._tables.install()
        for group in self._groups.values():
            if group.number not in GATES:
                changes += self._tables.add_group(group.number)
        members = [(group.number, packed) for group in self._groups.values() for packed in group.addresses]
        changes += self._take_in(members)
        led = [(group.number, group.gate) for group in self._groups.values() if group.gate is not None]
        if led:
            changes += self._tables.lead(led)
        generation = self._netlink.generation() - self._netlink.commits
        self._netlink.commit(changes)
        self._generation = generation  # read before, so that a change in between is not overlooked
        for group in self._groups.values():
            group.slot, group.is_settled = None, True
            group.dirty.clear()
        self.installs += 1

    def probe(self, sleep: Callable[[float], None] = time.sleep) -> None:  # noqa: TID251 at start, in its own thread
        """Open a dummy group, let it run out, and see the kernel refuse to renew it.

        :raises FenceError: when the kernel renews it all the same.
        :raises OSError: when the kernel lacks something.
        """
        self.add([(_PROBE, b"")])
        group = self._groups[_PROBE]
        for seconds in _PROBE_SECONDS:  # on a busy machine a short one may be over before it is open
            if _PROBE in self.renew({_PROBE: self._clock() + seconds + MARGIN_SECONDS}).opened:
                break
        else:
            raise FenceError("an element of a timed set cannot be renewed")
        sleep(seconds + 3 * TICK_SECONDS + 0.01)
        self._begin({_PROBE: 1000})
        try:
            self._netlink.commit(self._tables.switch([group.spare_key], [(group.number, group.spare ^ 1)]))
        except OSError as error:
            if error.errno != errno.ENOENT:
                raise
        else:
            raise FenceError("an element of a timed set does not run out")
        finally:
            self._close([_PROBE])
            del self._groups[_PROBE]

    def add(self, members: Iterable[tuple[str, bytes]]) -> None:
        """Fence addresses (4 or 16 bytes; empty: none yet), each with a group. Nothing passes until it is renewed.

        :raises OSError: when the kernel refuses.
        """
        changes: list[Change] = []
        new: list[tuple[int, bytes]] = []
        for name, packed in members:
            group = self._groups.get(name)
            if group is None:
                group = self._groups[name] = _FencedGroup(number=len(self._groups) - len(GATES))
                changes += self._tables.add_group(group.number)
            if packed and packed not in group.addresses:
                group.addresses.add(packed)
                new.append((group.number, packed))
                left = self._groups.get(_LEFT)
                if left is not None and packed in left.addresses:
                    left.addresses.discard(packed)
                    changes += self._tables.unsilence([(left.number, packed)])
        changes += self._take_in(new)
        if changes:
            self._commit_or_install(changes)

    def park(self, changes: Mapping[bytes, bool]) -> None:
        """Let packets to addresses pass that another program keeps on this machine (True), or not any more (False).

        That this machine has such an address is still said only while its group is open.

        :raises OSError: when the kernel refuses.
        """
        before = set(self._parked)
        self._parked.update(packed for packed, is_parked in changes.items() if is_parked)
        self._parked.difference_update(packed for packed, is_parked in changes.items() if not is_parked)
        changed = self._parked ^ before
        fenced = [(group.number, packed) for group in self._groups.values() for packed in changed & group.addresses]
        passing = [member for member in fenced if member[1] in self._parked]
        stopped = [member for member in fenced if member[1] not in self._parked]
        if fenced:
            try:
                self._commit_or_install(self._tables.let_packets_pass(passing) + self._tables.stop_packets(stopped))
            except OSError:
                self._parked = before
                raise

    def lead(self, gates: Mapping[str, str]) -> None:
        """Let groups pass whenever a gate does, one of `GATE_NAMES`, which is then renewed for all: {group: gate}.

        :raises OSError: when the kernel refuses.
        """
        new = {
            name: self._groups[gate].number
            for name, gate in gates.items()
            if name not in self._groups or self._groups[name].gate != self._groups[gate].number
        }
        if not new:
            return
        self.add((name, b"") for name in new)
        self.close(name for name in new if self._groups[name].gate is not None or self._groups[name].slot is not None)
        self._set_gates(new, self._tables.lead((self._groups[name].number, gate) for name, gate in new.items()))

    def members(self, addresses: Collection[bytes]) -> list[tuple[str, bytes]]:
        """Return those of these addresses that are fenced, each with its group."""
        wanted = {*addresses}
        return [(name, packed) for name, group in self._groups.items() for packed in group.addresses & wanted]

    def discard(self, members: Iterable[tuple[str, bytes]]) -> None:
        """Take addresses out of the fence, because they are no longer on this machine.

        :raises OSError: when the kernel refuses.
        """
        old: list[tuple[int, bytes]] = []
        for name, packed in members:
            group = self._groups.get(name)
            if group is not None and packed in group.addresses:
                group.addresses.discard(packed)
                old.append((group.number, packed))
        parked = [member for member in old if member[1] in self._parked]
        changes = self._tables.unsilence(parked) if parked else []
        if others := [member for member in old if member[1] not in self._parked]:
            changes += self._tables.remove_addresses(others)
        if changes:
            self._commit_or_install(changes)

    def renew(self, until: Mapping[str, float], longest_seconds: float = LONGEST_SECONDS) -> Renewal:
        """Let each group through until its time; a time that is too near, or past, closes it.

        :param until: the time for each group by name; unknown groups are ignored.
        :param longest_seconds: no group is open for longer.
        :raises OSError: when the kernel refuses for another reason than that something ran out or is gone.
        """
        if len(until) == 1:
            ((name, end),) = until.items()
            if name in self._groups and self._keep_open(self._groups[name], end, longest_seconds):
                return Renewal(frozenset(until))
        names = [name for name in until if name in self._groups]
        opened: set[str] = set()
        lapsed: set[str] = set()
        slack = 0.0
        for _ in range(_TRIES):
            if unsettled := [name for name in names if not self._groups[name].is_settled]:
                self._close(unsettled)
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
            switched = self._switch(sound)
            opened.update(switched)
            if len(opened) == len(names):  # nearly always
                return Renewal(opened=frozenset(opened), lapsed=frozenset(lapsed))
            lapsed.update(name for name in sound if name not in switched)
        self._close(name for name in names if name not in opened and self._groups[name].slot is not None)
        return Renewal(opened=frozenset(opened), lapsed=frozenset(lapsed))

    def close(self, names: Iterable[str]) -> None:
        """Let nothing through for these groups any more, whatever opened them.

        :raises OSError: when the kernel refuses.
        """
        known = [name for name in names if name in self._groups]
        led = {name: gate for name in known if (gate := self._groups[name].gate) is not None}
        if led:
            changes = self._tables.stop_leading((self._groups[name].number, gate) for name, gate in led.items())
            self._set_gates(dict.fromkeys(led), changes)
        self._close(name for name in known if name not in led)

    def check(self) -> None:
        """Put the tables back, closed, if somebody removed or emptied them. Cheap otherwise.

        :raises OSError: when the kernel refuses.
        """
        generation = self._netlink.generation() - self._netlink.commits
        if generation == self._generation:
            return  # nobody but this process changed any rule
        if self._is_whole():
            self._generation = generation
        else:
            self.install()

    def remove(self) -> None:
        """Remove the tables; where another program keeps a fenced address on this machine leave them closed.

        Without them this machine would say that it has the address, beside the one that holds it.

        :raises OSError: when the kernel refuses.
        """
        parked = {packed for group in self._groups.values() for packed in group.addresses & self._parked}
        if parked:
            self._groups = _gates()
            self.inherit(parked)
            self.install()
        else:
            self._netlink.commit(self._tables.remove())

    def fileno(self) -> int:
        """Return the descriptor of its socket."""
        return self._netlink.fileno()

    def close_socket(self) -> None:
        """Let go of the kernel; the tables stay."""
        self._netlink.close()

    def _take_in(self, members: list[tuple[int, bytes]]) -> list[Change]:
        """Return the changes that fence addresses, the parked ones without the packets to them."""
        changes = self._tables.add_addresses(member for member in members if member[1] not in self._parked)
        if parked := [member for member in members if member[1] in self._parked]:
            changes += self._tables.silence(parked)
        return changes

    def _set_gates(self, gates: Mapping[str, int | None], changes: list[Change]) -> None:
        """Carry out changes after which groups have these gates, also in new tables if the old ones are gone."""
        before = {name: self._groups[name].gate for name in gates}
        for name, gate in gates.items():
            self._groups[name].gate = gate
        try:
            self._commit_or_install(changes)
        except OSError:
            for name, gate in before.items():
                self._groups[name].gate = gate
            raise

    def _keep_open(self, group: _FencedGroup, until: float, longest_seconds: float) -> bool:
        """Take both steps of a renewal for one open group or gate: all that a heartbeat needs at rest.

        Return False at the first surprise; `renew` then goes on from what is noted in `group`.
        """
        slot, spare = group.slot, group.spare
        if slot is None or not group.is_settled or spare in group.dirty:
            return False
        if not (ms := _lifetime_ms(min(until - self._clock(), longest_seconds + MARGIN_SECONDS))):
            return False
        key = group.number, spare
        group.dirty.add(spare)
        if not self._commit_or_install(self._tables.begin({key: ms})) or not _ends_in_time(self._clock(), ms, until):
            return False
        group.is_settled = False
        try:
            self._netlink.commit(self._tables.switch([key], [(group.number, slot)]))
        except OSError as error:
            if error.errno != errno.ENOENT:
                raise
        else:
            group.dirty.discard(slot)
            group.slot = spare
        group.is_settled = True
        return group.slot == spare

    def _begin(self, lifetimes: Mapping[str, int]) -> bool:
        """Let the spare keys live; return False if the tables had to be put back instead."""
        groups = {self._groups[name].spare_key: self._groups[name] for name in lifetimes}
        dirty = [key for key, group in groups.items() if group.spare in group.dirty]
        for group in groups.values():
            group.dirty.add(group.spare)
        changes = self._tables.begin(dict(zip(groups, lifetimes.values(), strict=True)))
        return self._commit_or_install([*self._tables.discard(dirty), *changes] if dirty else changes)

    def _switch(self, names: list[str]) -> list[str]:
        """Make the spare keys count; return whose did. One transaction for all, singly where one of them ran out."""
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
            if not self._is_whole():
                self.install()
                return []
            if len(names) > 1:
                return [done for name in names for done in self._switch([name])]
            self._close(names)
            return []
        for group in groups:
            if group.slot is not None:
                group.dirty.discard(group.slot)
            group.slot, group.is_settled = group.spare, True
        return names

    def _close(self, names: Iterable[str]) -> None:
        groups = [self._groups[name] for name in names]
        if groups and self._commit_or_install(self._tables.close(group.number for group in groups)):
            for group in groups:
                group.slot, group.is_settled = None, True

    def _commit_or_install(self, changes: Sequence[Change]) -> bool:
        """Commit; where the tables are gone put all of them back, closed, and return False."""
        try:
            self._netlink.commit(changes)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EEXIST) or self._is_whole():
                raise
            self.install()
            return False
        return True

    def _is_whole(self) -> bool:
        return all(
            self._netlink.rules_in_chain(family, self._tables.name, chain) == count
            for family in FAMILIES
            for chain, count in base_rules(family).items()
        )


def fenced_addresses(netlink: NftablesSocket, name: str) -> list[bytes]:
    """Return the addresses that the tables called `name` have, in their 4 or 16 bytes.

    :raises OSError: when the kernel refuses, as where there are none (ENOENT).
    """
    listed = [*netlink.elements(ARP, name, "claims"), *netlink.elements(INET, name, "target6")]
    return [key for elements in listed for key in keys_of(elements)]


def _gates() -> dict[str, _FencedGroup]:
    return {name: _FencedGroup(number=number) for name, number in zip(GATE_NAMES, GATES, strict=True)}


def _ends_in_time(now: float, lifetime_ms: int, until: float) -> bool:
    """Return whether an element that began before `now` has ended by `until`; a tick is for the kernel's rounding."""
    return now + lifetime_ms / 1000 + TICK_SECONDS <= until


def _lifetime_ms(seconds: float) -> int:
    """Return for how long an element may live when so much is left; 0 when it is not worth it."""
    seconds -= MARGIN_SECONDS
    return int(seconds * 1000) if seconds >= _SHORTEST_SECONDS else 0
