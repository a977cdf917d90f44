"""The last will of an instance: the parent process withdraws the addresses of a process that died.

Standard library only, and no more of this package than the encoders: the calling process may have nothing else.
"""

from __future__ import annotations

import json
import sys
import time
from ipaddress import ip_address

from kubevip_announce_arp._fence.orders import Orders
from kubevip_announce_arp._fence.tables import CLOSED, DELETE_KEY, FAMILIES, OPEN, TAKES_ORDERS, FenceTables, order
from kubevip_announce_arp._netlink.route import ABSENT, delete_address
from kubevip_netfilter.devices import NETLINK_ROUTE
from kubevip_netfilter.netlink_socket import NetlinkSocket
from kubevip_netfilter.nftables import INET, keys_of
from kubevip_netfilter.nftables_orders import secret_of
from kubevip_netfilter.nftables_socket import NftablesSocket

FUNCTION = "kubevip_announce_arp._upkeep.will:withdraw"
ORDER = 10  # before any election's, which lets another node take over

#: The next holder may share this machine's processors, so tidying up begins this much later.
_QUIET_SECONDS, _QUIET_SECONDS_PER_ADDRESS = 0.05, 0.00015
#: For more keys a transaction is quicker.
_MOST_ORDERS = 64

TYPE_CHECKING = False  # the module typing is not worth its memory here
if TYPE_CHECKING:
    from collections.abc import Iterator

#: To close these sockets takes the kernel 25 ms, or as long as another program's transaction. The fence is closed by
#: then, so the process reports first and then ends.
_left_open: list[object] = []


def make(table: str, addresses: dict[str, int]) -> bytes:
    """Write a will: the fence's tables ("" = none), and the index of the device that each address may be on."""
    return json.dumps({"table": table, "addresses": addresses}).encode()


def withdraw(payload: bytes) -> Iterator[None]:
    """Close the fence, then remove the addresses; end when the kernel has acknowledged both.

    Yields when no address answers any more, and the peers wait only for that: to remove a thousand addresses takes the
    kernel tens of milliseconds.

    :raises OSError: when the kernel refuses: something of the instance may still be up.
    """
    will = json.loads(payload)
    if will["table"] and _close(will["table"]):
        yield
        quiet_seconds = _QUIET_SECONDS + _QUIET_SECONDS_PER_ADDRESS * len(will["addresses"])
        time.sleep(quiet_seconds)  # noqa: TID251 -- in a process of its own
    if will["addresses"]:
        _delete(will["addresses"])


def _close(table: str) -> bool:
    """Close the fence; return False if it may not silence the addresses, as when another program has replaced it.

    A few groups are closed by orders, so that the peers wait for no program that loads a ruleset. The dead process may
    have one more order under way for a group, and one key opens nothing.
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
    """Order the first keys deleted; return whether both tables obeyed, which a copy does not."""
    rules = netlink.rules(INET, table, TAKES_ORDERS[INET])
    if not rules or not (secret := secret_of(rules[0])):
        return False
    orders = Orders(netlink, table)
    _left_open.append(orders)
    orders.begin(secret)
    numbers = [CLOSED << 1, *(int.from_bytes(key, sys.byteorder) for key in _keys(netlink, table))]
    return orders.carry_out([order(DELETE_KEY, number >> 1, number & 1) for number in numbers[:_MOST_ORDERS]])


def _keys(netlink: NftablesSocket, table: str) -> set[bytes]:
    return {key for family in FAMILIES for listed in netlink.elements(family, table, OPEN) for key in keys_of(listed)}


def _delete(addresses: dict[str, int]) -> None:
    with NetlinkSocket(NETLINK_ROUTE) as netlink:
        errors = netlink.apply([delete_address(ip_address(address), index) for address, index in addresses.items()])
    for (address, index), error in zip(addresses.items(), errors, strict=True):
        if error and error not in ABSENT:
            raise OSError(error, f"{address} cannot be removed from device number {index}")
