"""The fence: nftables rules that block a virtual IP unless this node has a valid lease, to prevent a split brain.

Addresses belong to groups, which fail over together. A group is *open* (its traffic passes) while two *keys* exist:
elements of an nftables set that the kernel expires by itself. A *gate* is a pair of keys that opens all groups of one
lease. Keys are written by *orders*: control packets on `lo` that make a rule change the set (`orders.py`). For a
*parked* address, which another program keeps on every node, the fence blocks only ARP and NDP.

The guarantee: no group is open after the `valid_until` that it was renewed for, however long the process stops.
`keys.py` explains how. A group may close earlier: by `MARGIN_SECONDS`, plus up to a fifteenth of its lifetime (a
seventh if the lifetime exceeds a second). If another program removes the tables or loads a saved copy of them, nothing
is fenced until `check` has restored them. The next renewal does so too, unless the copy was added to the original.

All methods block, so `assigning/kernel.py` calls them in a thread of its own.
"""

from __future__ import annotations

import errno
import logging
import time
from typing import TYPE_CHECKING, Any

from kubevip_announce_arp._address.fence import layouts
from kubevip_announce_arp._address.fence.kernels import InetWriter
from kubevip_announce_arp._address.fence.keys import LONGEST_SECONDS, MARGIN_SECONDS, FencedGroup, Keys, Renewal
from kubevip_announce_arp._address.fence.orders import Orders
from kubevip_announce_arp._address.fence.tables import (
    CLOSED,
    DELETE_KEY,
    FAMILIES,
    GATES,
    INPUT,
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

#: The names of the gates in `renew` and `lead`. A gate opens all groups that share one lease.
GATE_NAMES = ("lease #1", "lease #2")
#: This many groups get their own chains at once. Further groups get them when first renewed without a gate.
GROUPS_WITH_CHAINS = 16
_PROBE = "probe"
#: The group for the addresses that the previous process fenced. It is never opened, and no configured group can have
#: this name.
_LEFT = "left #1"
_PROBE_SECONDS = (0.022, 0.1, 0.5, 2.0)
_FIRST_ORDER_SECONDS = 2.0  # long, so that a busy machine does not seem to lack a working fence


class FenceError(Exception):
    """The kernel lacks a behaviour that the fence needs."""


class Fence:
    """The fence of one kubevip daemon. Groups and addresses are closed until they are renewed.

    :param clock: returns the time, in seconds, on the clock of `valid_until`. Only tests replace it.
    :raises OSError: EPERM without CAP_NET_RAW.
    """

    def __init__(
        self, netlink: WriterSocket, orders: Orders | None = None, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._tables = FenceTables(netlink.table)
        self._netlink = netlink
        self._clock = clock
        self._orders = orders or Orders(netlink, netlink.table)
        self._secret = b""  # the tables accept only orders that carry these bytes
        self._groups = _gates()
        self._keys = Keys(self._groups, self._carry_out, clock)
        self._group_of: dict[bytes, FencedGroup] = {}  # the tables have each address once
        self._unclosed: Collection[str] = ()  # groups that may be open because the kernel refused a change
        self._has_shared_chains = False  # whether the chains for groups without their own exist
        self._parked: set[bytes] = set()
        self.installs = 0
        """How often the tables were installed, which closes all groups."""
        self.restores = 0
        """How many of those installations restored tables that another program had removed or changed."""

    @property
    def stops_arp(self) -> bool:
        """Whether the fence has its table of the family `arp`."""
        return not isinstance(self._netlink, InetWriter)

    def inherit(self, parked: Iterable[bytes]) -> None:
        """Start with the parked addresses that the previous process fenced.

        Call this before `install`, so that this machine never answers ARP or NDP for them in between.
        """
        self._parked.update(parked)
        if self._parked:
            self._groups[_LEFT] = FencedGroup(number=0, addresses=set(self._parked))
            self._group_of = dict.fromkeys(self._parked, self._groups[_LEFT])

    def describe(self) -> dict[str, object]:
        """Return the JSON-compatible state that `adopt` needs to take over the tables."""
        return {
            "layout": layouts.LAYOUT,
            "groups": layouts.describe_groups(self._groups),
            "parked": [key.hex() for key in self._parked],
            "has_shared_chains": self._has_shared_chains,
            "secret": self._secret.hex(),
            "tables": self._netlink.describe(),
        }

    def adopt(self, described: Mapping[str, Any]) -> bool:
        """Take over the tables that the previous process left open. Return False if they differ from `described`.

        Call this instead of `install`. An open group still closes at its original time unless it is renewed. After
        False, discard this object.

        :raises OSError: when the kernel refuses.
        """
        layout = described["layout"]
        if layout not in layouts.PLACES_KEYS:
            return False
        groups = {name: layouts.read_group(group) for name, group in described["groups"].items()}
        self._groups.update(groups)
        first, second = GATE_NAMES
        if any(group.gate == groups[second].number for group in groups.values()):  # the next lease gets the first one
            self._groups[first] = groups[second]
            self._groups[second] = groups[first]
        self._group_of = {packed: group for group in groups.values() for packed in group.addresses}
        self._parked = layouts.read_addresses(described["parked"])
        self._has_shared_chains = described.get("has_shared_chains", layout == layouts.SHARING_LAYOUT)
        if layout == layouts.LAYOUT:
            self._netlink.adopt(described["tables"])
            self._secret = bytes.fromhex(described["secret"])
            self._orders.begin(self._secret)
            if not self._is_intact():
                return False
            if not self._netlink.rules(INET, self._tables.name, INPUT):
                self._netlink.commit(self._tables.add_local_chains())
            return True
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
        """Write the tables with a new secret, so that earlier orders have no effect."""
        secret = new_secret()
        changes = self._tables.install(secret)
        if self._has_shared_chains:
            changes += self._tables.add_shared_chains()
        for group in self._groups.values():
            if group.has_chains and group.number not in GATES:
                changes += self._tables.add_group(group.number)
        members = [(group.chains, packed) for group in self._groups.values() for packed in group.addresses]
        changes += self._tables.add_addresses(members, self._parked)
        changes += self._tables.lead(_gate_members(self._groups.values()))
        self._netlink.install(FAMILIES, changes, clearing)
        self._secret = secret

    def _try_orders(self) -> None:
        """Send a no-op order as a test. It also initializes the chain `original`, which makes saved copies harmless."""
        self._orders.begin(self._secret)
        if not self._orders.carry_out([order(DELETE_KEY, CLOSED, 0)], _FIRST_ORDER_SECONDS):
            raise OSError(errno.ETIME, "its packets on lo do not arrive (ip link set lo up arp on)")

    def probe(self, sleep: Callable[[float], None] = time.sleep) -> None:  # noqa: TID251 at start, in its own thread
        """Test the kernel: open a dummy group, and verify that its keys expire.

        :raises FenceError: when they do not.
        :raises OSError: when the kernel lacks something.
        """
        self.add([(_PROBE, b"")])
        for seconds in _PROBE_SECONDS:  # on a busy machine, a short lifetime may end before the group opens
            if _PROBE in self.renew({_PROBE: self._clock() + seconds + MARGIN_SECONDS}).opened:
                break
        else:
            raise FenceError("an element of a timed set cannot be renewed")
        sleep(seconds + 3 * TICK_SECONDS + 0.01)
        group = self._groups.pop(_PROBE)
        key = key_in_set(group.number, group.guard)
        if any(self._netlink.has_element(family, self._tables.name, OPEN, key) for family in FAMILIES):
            raise FenceError("an element of a timed set does not expire")

    def add(self, members: Iterable[tuple[str, bytes]]) -> None:
        """Add addresses (4 or 16 bytes) to their groups. An empty address only creates the group.

        A new group is closed until it is renewed. An address that was in another group moves in one transaction.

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
                former = self._group_of.get(packed)
                if former is not None:
                    former.addresses.discard(packed)
                    if packed not in new:
                        old.append((former.chains, packed))
                group.addresses.add(packed)
                self._group_of[packed] = group
                new[packed] = group.chains
        changes += self._tables.remove_addresses(old, self._parked)
        changes += self._tables.add_addresses([(chains, packed) for packed, chains in new.items()], self._parked)
        if changes:
            self._commit(changes)

    def park(self, changes: Mapping[bytes, bool]) -> None:
        """Mark addresses as parked (True) or no longer parked (False). Packets to a parked address always pass.

        This machine still answers ARP and NDP for such an address only while its group is open.

        :raises OSError: when the kernel refuses.
        """
        before = set(self._parked)
        self._parked.update(packed for packed, is_parked in changes.items() if is_parked)
        self._parked.difference_update(packed for packed, is_parked in changes.items() if not is_parked)
        changed = self._parked ^ before
        fenced = [(group.chains, packed) for group in self._groups.values() for packed in changed & group.addresses]
        passing = [(chains, packed) for chains, packed in fenced if packed in self._parked]
        stopped = [(chains, packed) for chains, packed in fenced if packed not in self._parked]
        if fenced:
            try:
                self._commit(self._tables.let_packets_pass(passing) + self._tables.stop_packets(stopped))
            except OSError:
                self._parked = before
                raise

    def lead(self, gates: Mapping[str, str]) -> None:
        """Attach groups to gates, given as {group: one of `GATE_NAMES`}. Renewing a gate then opens all its groups.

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
        self._unclosed = new.keys()  # after an error, the kernel may have attached them anyway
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
        changes = self._tables.remove_addresses(old, self._parked)
        if changes:
            self._commit(changes)

    def renew(self, until: Mapping[str, float], longest_seconds: float = LONGEST_SECONDS) -> Renewal:
        """Keep each group open until its time. A time that is past, or too near, closes the group.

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
        """Close these groups, whichever key or gate opened them.

        :raises OSError: when the kernel refuses. Then nothing is opened or renewed until these groups are closed.
        """
        known = self._unclosed = [name for name in dict.fromkeys((*self._unclosed, *names)) if name in self._groups]
        by_own_keys = [name for name in known if self._groups[name].gate is None and self._groups[name].has_chains]
        gated = [name for name in known if self._groups[name].gate is not None]
        if gated:
            self._set_gates(dict.fromkeys(gated))
        self._keys.close(by_own_keys)
        self._unclosed = ()

    def check(self) -> None:
        """Restore the tables, closed, if another program removed, replaced or changed them. Otherwise this is cheap.

        :raises OSError: when the kernel refuses.
        """
        self._restore()

    def remove(self) -> None:
        """Remove the tables. If a fenced address is parked on this machine, leave closed tables instead.

        Without the tables this machine would answer ARP or NDP for the parked address, in addition to its holder.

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
        """Return the file descriptors of the fence's sockets, which the kernel is slow to close."""
        return [sock.fileno() for sock in (self._netlink, *self._orders.sockets)]

    def close_sockets(self) -> None:
        """Close the fence's sockets; the tables stay."""
        self._orders.close()
        self._netlink.close()

    def _close_again(self) -> None:
        """Retry closing the groups that the kernel refused to close. If that fails too, install new, closed tables."""
        try:
            self.close(self._unclosed)
        except OSError:
            previous_gates = [(self._groups[name], self._groups[name].gate) for name in self._unclosed]
            for group, _ in previous_gates:
                group.gate = None
            try:
                self.install()
            except OSError:
                for group, gate in previous_gates:
                    group.gate = gate
                raise
            self._unclosed = ()

    def _set_gates(self, gates: Mapping[str, int | None]) -> None:
        """Attach these groups to gates, or detach them (None). If the tables are gone, the new ones get the change.

        After an error, a group counts as attached to its old or its new gate, so that `close` detaches it.
        """
        groups = [self._groups[name] for name in gates]
        before = [group.gate for group in groups]
        orders = [order(LEAVE_GATE, number, GATES.index(gate)) for number, gate in _gate_members(groups)]
        for group, gate in zip(groups, gates.values(), strict=True):
            group.gate = gate
        orders += [order(JOIN_GATE, number, GATES.index(gate)) for number, gate in _gate_members(groups)]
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
        """Return the changes that point the addresses of groups at the chains that the groups use now."""
        return self._tables.redirect([(it.chains, packed) for it in groups for packed in it.addresses], self._parked)

    def _commit(self, changes: Sequence[Change]) -> None:
        """Commit changes that `_groups` already reflects. If the tables are not as expected, restore them, closed."""
        try:
            self._netlink.commit(changes)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EEXIST, errno.EBUSY) or not self._restore():
                raise

    def _carry_out(self, orders: Sequence[bytes]) -> bool:
        """Send orders, and return True if the kernel executed all. Otherwise install new, closed tables.

        New tables interrupt all groups. So a late order is awaited for as long as the open groups stay open anyway.
        """
        began = self._clock()
        if self._orders.carry_out(orders, keeps_waiting=lambda: self._keys.have_lasted(began) and self._is_intact()):
            return True
        if not self._restore():
            _logger.warning("fence: the kernel lost a packet on lo, or was very late; the tables are written again")
            self.install()
        return False

    def _restore(self) -> bool:
        """Install new, closed tables unless the existing ones are intact; return whether that was needed."""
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


def _gate_members(groups: Iterable[FencedGroup]) -> list[tuple[int, int]]:
    """Return the number and the gate of each group that has both chains and a gate."""
    return [(group.number, group.gate) for group in groups if group.has_chains and group.gate is not None]


def _gates() -> dict[str, FencedGroup]:
    return {name: FencedGroup(number=number) for name, number in zip(GATE_NAMES, GATES, strict=True)}
