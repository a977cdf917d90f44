"""The fence of one instance: which groups it lets through, until when. Synchronous; runs in a thread of its own.

Guarantee: no group is open after the `valid_until` it was renewed for, whatever stops the process and for how long;
`keys.py` says how. Not guaranteed: that it is open until then. It closes early by `MARGIN_SECONDS`, and by up to a
fifteenth of its lifetime, or a seventh of one above a second. When another program removes the tables or loads a copy
of them, nothing is fenced until `check` or the next renewal has put them back.
"""

from __future__ import annotations

import errno
import logging
import time
from typing import TYPE_CHECKING, Any

from kubevip_announce_arp._fence import layouts
from kubevip_announce_arp._fence.kernels import InetWriter
from kubevip_announce_arp._fence.keys import LONGEST_SECONDS, MARGIN_SECONDS, FencedGroup, Keys, Renewal
from kubevip_announce_arp._fence.orders import Orders
from kubevip_announce_arp._fence.tables import (
    CLOSED,
    DELETE_KEY,
    FAMILIES,
    GATES,
    JOIN_GATE,
    LEAVE_GATE,
    OPEN,
    TICK_SECONDS,
    FenceTables,
    key_in_set,
    order,
    sizes_of,
)
from kubevip_netfilter.nftables import ARP, INET, keys_of
from kubevip_netfilter.nftables_sender import new_secret

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from kubevip_netfilter.nftables import Change
    from kubevip_netfilter.nftables_socket import NftablesSocket
    from kubevip_netfilter.nftables_writer import WriterSocket

_logger = logging.getLogger("kubevip.address")

#: The gates, as `renew` and `lead` know them.
GATE_NAMES = ("lease #1", "lease #2")
#: So many groups get chains of their own from the start; the others when they are first renewed without a gate.
GROUPS_WITH_CHAINS = 16
_PROBE = "probe"
#: The group of the addresses that the previous process fenced. It is never opened; no configured group can have such a
#: name.
_LEFT = "left #1"
_PROBE_SECONDS = (0.022, 0.1, 0.5, 2.0)
_FIRST_ORDER_SECONDS = 2.0  # a busy machine must not be taken for one without a fence


class FenceError(Exception):
    """The kernel lacks a behaviour that the fence needs."""


class Fence:
    """The fence of one instance of kubevip. Groups and addresses are closed until they are renewed.

    :param clock: a reading in seconds of the clock that `valid_until` is given in; time.monotonic but in tests.
    :raises OSError: EPERM without CAP_NET_RAW.
    """

    def __init__(
        self, netlink: WriterSocket, orders: Orders | None = None, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._tables, self._netlink, self._clock = FenceTables(netlink.table), netlink, clock
        self._orders, self._secret = orders or Orders(netlink, netlink.table), b""
        self._groups = _gates()
        self._keys = Keys(self._groups, self._carry_out, clock)
        self._group_of: dict[bytes, FencedGroup] = {}  # the tables have each address once
        self._unclosed: Collection[str] = ()  # groups that may be open because the kernel refused a change
        self._has_shared_chains = False
        self._parked: set[bytes] = set()
        self.installs = 0
        """How often closed tables were put in place."""
        self.restores = 0
        """How often that was because another program had removed or changed them."""

    @property
    def stops_arp(self) -> bool:
        """Whether the fence has its table of the family `arp`."""
        return not isinstance(self._netlink, InetWriter)

    def inherit(self, parked: Iterable[bytes]) -> None:
        """Begin with addresses that a process before this one fenced, and another program keeps on this machine.

        To be called before `install`, so that this machine never says meanwhile that it has them.
        """
        self._parked.update(parked)
        if self._parked:
            self._groups[_LEFT] = FencedGroup(number=0, addresses=set(self._parked))
            self._group_of = dict.fromkeys(self._parked, self._groups[_LEFT])

    def describe(self) -> dict[str, object]:
        """Return the state that `adopt` needs to go on with the tables, JSON-compatible."""
        return {
            "layout": layouts.LAYOUT,
            "groups": layouts.describe_groups(self._groups),
            "parked": [key.hex() for key in self._parked],
            "has_shared_chains": self._has_shared_chains,
            "secret": self._secret.hex(),
            "tables": self._netlink.describe(),
        }

    def adopt(self, described: Mapping[str, Any]) -> bool:
        """Go on with the tables that a process before this one left open; return False if the tables are not these.

        To be called in the place of `install`. An open group closes by itself when it was meant to, unless renewed.
        After False this object is of no use.

        :raises OSError: when the kernel refuses.
        """
        if (layout := described["layout"]) not in layouts.PLACES_KEYS:
            return False
        groups = {name: layouts.read_group(group) for name, group in described["groups"].items()}
        self._groups.update(groups)
        first, second = GATE_NAMES
        if any(group.gate == groups[second].number for group in groups.values()):  # the next lease gets the first one
            self._groups[first], self._groups[second] = groups[second], groups[first]
        self._group_of = {packed: group for group in groups.values() for packed in group.addresses}
        self._parked = layouts.read_addresses(described["parked"])
        self._has_shared_chains = described.get("has_shared_chains", layout == layouts.SHARING_LAYOUT)
        if layout == layouts.LAYOUT:
            self._netlink.adopt(described["tables"])
            self._secret = bytes.fromhex(described["secret"])
            self._orders.begin(self._secret)
            return self._is_intact()
        if not layouts.copy_keys(described["groups"], groups, self._tables, self._netlink, self._clock):
            return False
        self._write(layouts.clear_earlier_tables(self._tables.name))
        self._try_orders()
        return True

    def install(self) -> None:
        """Replace the tables by new ones with all known groups and addresses, all closed, in one transaction.

        :raises OSError: when the kernel refuses, or the tables take no orders.
        """
        self._write()
        for group in self._groups.values():
            group.note_closed()
        self.installs += 1
        self._try_orders()

    def _write(self, clearing: Iterable[Change] | None = None) -> None:
        """Write the tables with a new secret, so that no order from before has any effect."""
        secret = new_secret()
        changes = self._tables.install(secret)
        if self._has_shared_chains:
            changes += self._tables.add_shared_chains()
        for group in self._groups.values():
            if group.has_chains and group.number not in GATES:
                changes += self._tables.add_group(group.number)
        members = [(group.chains, packed) for group in self._groups.values() for packed in group.addresses]
        changes += self._tables.add_addresses(members, self._parked)
        changes += self._tables.lead(_led(self._groups.values()))
        self._netlink.install(FAMILIES, changes, clearing)
        self._secret = secret

    def _try_orders(self) -> None:
        """Send an order without effect. As the first packet in the chain `original`, it also makes copies harmless."""
        self._orders.begin(self._secret)
        if not self._orders.carry_out([order(DELETE_KEY, CLOSED, 0)], _FIRST_ORDER_SECONDS):
            raise OSError(errno.ETIME, "its packets on lo do not arrive (ip link set lo up arp on)")

    def probe(self, sleep: Callable[[float], None] = time.sleep) -> None:  # noqa: TID251 at start, in its own thread
        """Open a dummy group, and see its keys run out.

        :raises FenceError: when they do not.
        :raises OSError: when the kernel lacks something.
        """
        self.add([(_PROBE, b"")])
        for seconds in _PROBE_SECONDS:  # on a busy machine a short one may be over before it is open
            if _PROBE in self.renew({_PROBE: self._clock() + seconds + MARGIN_SECONDS}).opened:
                break
        else:
            raise FenceError("an element of a timed set cannot be renewed")
        sleep(seconds + 3 * TICK_SECONDS + 0.01)
        group = self._groups.pop(_PROBE)
        key = key_in_set(group.number, group.guard)
        if any(self._netlink.has_element(family, self._tables.name, OPEN, key) for family in FAMILIES):
            raise FenceError("an element of a timed set does not run out")

    def add(self, members: Iterable[tuple[str, bytes]]) -> None:
        """Fence addresses (4 or 16 bytes; empty: none yet), each with a group. Nothing passes until it is renewed.

        An address of another group leaves that one in the same transaction.

        :raises OSError: when the kernel refuses.
        """
        changes: list[Change] = []
        old: list[tuple[int, bytes]] = []
        new: dict[bytes, int] = {}
        for name, packed in members:
            group = self._groups.get(name)
            if group is None:
                number = len(self._groups) - len(GATES)
                group = self._groups[name] = FencedGroup(number=number, has_chains=number < GROUPS_WITH_CHAINS)
                if group.has_chains:
                    changes += self._tables.add_group(number)
                elif not self._has_shared_chains:
                    self._has_shared_chains = True
                    changes += self._tables.add_shared_chains()
            if packed and packed not in group.addresses:
                if (former := self._group_of.get(packed)) is not None:
                    former.addresses.discard(packed)
                    if packed not in new:
                        old.append((former.chains, packed))
                group.addresses.add(packed)
                self._group_of[packed], new[packed] = group, group.chains
        changes += self._tables.remove_addresses(old, self._parked)
        changes += self._tables.add_addresses([(chains, packed) for packed, chains in new.items()], self._parked)
        if changes:
            self._commit(changes)

    def park(self, changes: Mapping[bytes, bool]) -> None:
        """Let packets to addresses pass that another program keeps on this machine (True), or not any more (False).

        This machine still answers ARP and NDP for such an address only while its group is open.

        :raises OSError: when the kernel refuses.
        """
        before = set(self._parked)
        self._parked.update(packed for packed, is_parked in changes.items() if is_parked)
        self._parked.difference_update(packed for packed, is_parked in changes.items() if not is_parked)
        changed = self._parked ^ before
        fenced = [(group.chains, packed) for group in self._groups.values() for packed in changed & group.addresses]
        passing = [member for member in fenced if member[1] in self._parked]
        stopped = [member for member in fenced if member[1] not in self._parked]
        if fenced:
            try:
                self._commit(self._tables.let_packets_pass(passing) + self._tables.stop_packets(stopped))
            except OSError:
                self._parked = before
                raise

    def lead(self, gates: Mapping[str, str]) -> None:
        """Let groups pass whenever a gate does, one of `GATE_NAMES`, which is then renewed for all: {group: gate}.

        :raises OSError: when the kernel refuses. Then nothing is opened or renewed until these groups are closed.
        """
        if self._unclosed:
            self._close_again()
        new = {
            name: self._groups[gate].number
            for name, gate in gates.items()
            if name not in self._groups or self._groups[name].gate != self._groups[gate].number
        }
        if not new:
            return
        self.add((name, b"") for name in new)
        self.close(name for name in new if self._groups[name].gate is not None or self._groups[name].guard_ends_by)
        self._unclosed = new.keys()  # after an error the kernel may have tied them all the same
        self._set_gates(new)
        self._unclosed = ()

    def members(self, addresses: Collection[bytes]) -> list[tuple[str, bytes]]:
        """Return the fenced ones among these addresses, each with its group."""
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
                self._group_of.pop(packed, None)
                old.append((group.chains, packed))
        if changes := self._tables.remove_addresses(old, self._parked):
            self._commit(changes)

    def renew(self, until: Mapping[str, float], longest_seconds: float = LONGEST_SECONDS) -> Renewal:
        """Let each group through until its time; a time that is too near, or past, closes it.

        :param until: the time for each group by name; unknown groups are ignored.
        :param longest_seconds: no group is open for longer.
        :raises OSError: when the kernel refuses.
        """
        if self._unclosed:
            self._close_again()
        for name in until:
            if name in self._groups and not self._groups[name].has_chains:
                self._give_chains(until)
                break
        return self._keys.renew(until, longest_seconds)

    def close(self, names: Iterable[str]) -> None:
        """Let no packet through for these groups any more, whichever key or gate opened them.

        :raises OSError: when the kernel refuses. Then nothing is opened or renewed until these groups are closed.
        """
        known = self._unclosed = [name for name in dict.fromkeys((*self._unclosed, *names)) if name in self._groups]
        by_own_keys = [name for name in known if self._groups[name].gate is None and self._groups[name].has_chains]
        if led := [name for name in known if self._groups[name].gate is not None]:
            self._set_gates(dict.fromkeys(led))
        self._keys.close(by_own_keys)
        self._unclosed = ()

    def check(self) -> None:
        """Put the tables back, closed, if another program removed, replaced or changed them. Cheap otherwise.

        :raises OSError: when the kernel refuses.
        """
        self._restore()

    def remove(self) -> None:
        """Remove the tables; where another program keeps a fenced address on this machine leave them closed.

        Without them this machine would say that it has the address, beside the one that holds it.

        :raises OSError: when the kernel refuses.
        """
        parked = {packed for group in self._groups.values() for packed in group.addresses & self._parked}
        if parked:
            self._groups.clear()
            self._groups.update(_gates())
            self.inherit(parked)
            self.install()
        else:
            self._netlink.commit(self._tables.remove())

    def descriptors(self) -> list[int]:
        """Return the descriptors of the fence's sockets; the kernel takes its time to close them."""
        return [sock.fileno() for sock in (self._netlink, *self._orders.sockets)]

    def close_sockets(self) -> None:
        """Close the fence's sockets; the tables stay."""
        self._orders.close()
        self._netlink.close()

    def _close_again(self) -> None:
        """Close the groups that the kernel refused to close; if it refuses again, make new tables, which are closed."""
        try:
            self.close(self._unclosed)
        except OSError:
            tied = [(self._groups[name], self._groups[name].gate) for name in self._unclosed]
            for group, _ in tied:
                group.gate = None
            try:
                self.install()
            except OSError:
                for group, gate in tied:
                    group.gate = gate
                raise
            self._unclosed = ()

    def _set_gates(self, gates: Mapping[str, int | None]) -> None:
        """Assign these groups to gates, or to none (None); also in new tables if the old ones are gone.

        After an error a group counts as tied to the gate that it had or was to get, so that `close` unties it.
        """
        groups = [self._groups[name] for name in gates]
        before = [group.gate for group in groups]
        orders = [order(LEAVE_GATE, number, GATES.index(gate)) for number, gate in _led(groups)]
        for group, gate in zip(groups, gates.values(), strict=True):
            group.gate = gate
        orders += [order(JOIN_GATE, number, GATES.index(gate)) for number, gate in _led(groups)]
        changes = self._redirect(group for group in groups if not group.has_chains)
        try:
            if self._carry_out(orders) and changes:
                self._commit(changes)
        except OSError:
            for group, gate in zip(groups, before, strict=True):
                if group.gate is None:
                    group.gate = gate
            raise

    def _give_chains(self, names: Iterable[str]) -> None:
        """Give closed chains to the groups among these that have none."""
        lacking = {name: group for name in names if (group := self._groups.get(name)) and not group.has_chains}
        self.close(lacking)
        changes: list[Change] = []
        for group in lacking.values():
            group.has_chains = True
            changes += self._tables.add_group(group.number)
        try:
            self._commit(changes + self._redirect(lacking.values()))
        except OSError:
            for group in lacking.values():
                group.has_chains = False
            raise

    def _redirect(self, groups: Iterable[FencedGroup]) -> list[Change]:
        """Return the changes that lead the addresses of groups to the chains that these use now."""
        return self._tables.redirect([(it.chains, packed) for it in groups for packed in it.addresses], self._parked)

    def _commit(self, changes: Sequence[Change]) -> None:
        """Make changes that the groups have already; where the tables are not as expected, put them back, closed."""
        try:
            self._netlink.commit(changes)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EEXIST, errno.EBUSY) or not self._restore():
                raise

    def _carry_out(self, orders: Sequence[bytes]) -> bool:
        """Return True when the kernel has carried out all orders; else put new tables in place, closed."""
        if self._orders.carry_out(orders):
            return True
        if not self._restore():
            _logger.warning("fence: the kernel lost a packet on lo, or was very late; the tables are written again")
            self.install()
        return False

    def _restore(self) -> bool:
        """Put the tables back, closed, unless they are intact; return whether that was needed."""
        if self._is_intact():
            return False
        self.install()
        self.restores += 1
        return True

    def _is_intact(self) -> bool:
        return self._netlink.is_intact(lambda: sizes_of(self._group_of, self._parked))


def fenced_addresses(netlink: NftablesSocket, name: str) -> list[bytes]:
    """Return the addresses that the tables called `name` have, in their 4 or 16 bytes.

    :raises OSError: when the kernel refuses, as where there are none (ENOENT).
    """
    listed = [*netlink.elements(ARP, name, "claims"), *netlink.elements(INET, name, "target6")]
    return [key for elements in listed for key in keys_of(elements)]


def _led(groups: Iterable[FencedGroup]) -> list[tuple[int, int]]:
    """Return the number and the gate of each group that has both chains and a gate."""
    return [(group.number, group.gate) for group in groups if group.has_chains and group.gate is not None]


def _gates() -> dict[str, FencedGroup]:
    return {name: FencedGroup(number=number) for name, number in zip(GATE_NAMES, GATES, strict=True)}
