"""The cleanup action that withdraws the virtual IPs of a kubevip process that has crashed or hangs.

The process registers `FUNCTION` and a payload from `make` through `Host.will`. The keeper calls `withdraw` with that
payload. `withdraw` first closes the fence, which passes an address's traffic only while its two keys (elements of a
timed set) exist. It then removes the addresses.

This module imports only the standard library and the encoders, because the calling process may have nothing else.
"""

from __future__ import annotations

import json
import sys
import time

from kubevip_announce_arp._address.fence.orders import Orders
from kubevip_announce_arp._address.fence.tables import (
    CLOSED,
    DELETE_KEY,
    FAMILIES,
    OPEN,
    TAKES_ORDERS,
    FenceTables,
    order,
)
from kubevip_announce_arp._netlink.route import ABSENT, delete_address
from kubevip_netfilter.devices import NETLINK_ROUTE, read_devices
from kubevip_netfilter.netlink_socket import NetlinkSocket
from kubevip_netfilter.nftables import INET, keys_of
from kubevip_netfilter.nftables_orders import secret_of
from kubevip_netfilter.nftables_socket import NftablesSocket

FUNCTION = "kubevip_announce_arp._upkeep.will:withdraw"
ORDER = 10  # the position among cleanup actions: before that of any election, which lets another node take over

#: The pause before the addresses are removed, because the next holder may share this machine's CPUs.
_QUIET_SECONDS = 0.05
_QUIET_SECONDS_PER_ADDRESS = 0.00015
#: For more keys a transaction is quicker.
_MAX_ORDERS = 64

TYPE_CHECKING = False  # the module typing is not worth its memory here
if TYPE_CHECKING:
    from collections.abc import Iterator

#: Sockets that are deliberately not closed. Closing them takes the kernel 25 ms, or as long as another program's
#: transaction. The fence is already closed by then, so the process reports that first, and then exits.
_left_open: list[object] = []


def make(table: str, addresses: dict[str, int]) -> bytes:
    """Return the payload for `withdraw`: the fence's table name ("" = none), and each address's interface index."""
    return json.dumps({"table": table, "addresses": addresses}).encode()


def withdraw(payload: bytes) -> Iterator[None]:
    """Close the fence, then remove the addresses; end when the kernel has acknowledged both.

    This generator yields as soon as no address answers any more. The peers wait only for that moment, because removing
    a thousand addresses takes the kernel tens of milliseconds.

    :raises OSError: when the kernel refuses: some addresses may still answer.
    """
    will = json.loads(payload)
    if will["table"] and _close(will["table"]):
        yield
        quiet_seconds = _QUIET_SECONDS + _QUIET_SECONDS_PER_ADDRESS * len(will["addresses"])
        time.sleep(quiet_seconds)  # noqa: TID251 -- in a process of its own
    if will["addresses"]:
        _delete(will["addresses"])


def _close(table: str) -> bool:
    """Close the fence. Return False if it may fail to block the addresses, as when another program replaced it.

    A few groups are closed by orders (control packets), so that the peers need not wait for a program that is loading a
    ruleset. One more order of the dead process may still arrive for a group. That is harmless, because a single key
    opens nothing.
    """
    netlink = NftablesSocket()
    _left_open.append(netlink)
    try:
        is_original = _delete_keys(netlink, table)
        if is_original and not _keys(netlink, table):
            return True
    except OSError:
        is_original = False
    for change in FenceTables(table).close_all():  # one by one: a table may have been removed
        try:
            netlink.commit([change])
        except FileNotFoundError:
            is_original = False
        except OSError as error:
            raise OSError(error.errno, f"the fence {table} cannot be closed") from error
    return is_original


def _delete_keys(netlink: NftablesSocket, table: str) -> bool:
    """Delete the first keys by orders. Return whether both tables executed them, which a restored copy does not."""
    rules = netlink.rules(INET, table, TAKES_ORDERS[INET])
    if not rules:
        return False
    secret = secret_of(rules[0])
    if not secret:
        return False
    orders = Orders(netlink, table)
    _left_open.append(orders)
    orders.begin(secret)
    # A key is its group's number, followed by one bit. The first key never exists: its order only tests the tables.
    numbers = [CLOSED << 1, *(int.from_bytes(key, sys.byteorder) for key in _keys(netlink, table))]
    return orders.carry_out([order(DELETE_KEY, number >> 1, number & 1) for number in numbers[:_MAX_ORDERS]])


def _keys(netlink: NftablesSocket, table: str) -> set[bytes]:
    return {key for family in FAMILIES for listed in netlink.elements(family, table, OPEN) for key in keys_of(listed)}


def _delete(addresses: dict[str, int]) -> None:
    """Remove the addresses, with whatever prefix they have now. Secondary addresses go first, which is faster."""
    _, listed = read_devices()
    ours = [
        entry
        for entry in reversed(listed)
        if addresses.get(str(entry.address)) == entry.ifindex and not entry.has_own_subnet
    ]
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        errors = netlink.apply([delete_address(it.address, it.ifindex, it.prefix_length) for it in ours])
    for entry, error in zip(ours, errors, strict=True):
        if error and error not in ABSENT:
            raise OSError(error, f"{entry.address} cannot be removed from interface number {entry.ifindex}")
