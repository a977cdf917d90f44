"""An nf_tables socket for transactions and a few queries. It blocks only while the kernel is working."""

from __future__ import annotations

import os
import socket
import struct
from typing import TYPE_CHECKING

from kubevip_netfilter import netlink, uapi
from kubevip_netfilter import nftables as nft
from kubevip_netfilter.netlink_socket import NetlinkSocket

if TYPE_CHECKING:
    from collections.abc import Iterable

_SEND_BYTES = 8 << 20  # thousands of addresses are one message; in a user namespace about 2,000 fit
_COUNTER = nft.text(uapi.NFTA_EXPR_NAME, "counter")


class NftablesSocket(NetlinkSocket):
    """A socket for nf_tables. Used by one thread at a time.

    The kernel processes a message during `send`, and has replied when `send` returns. So a call waits only for another
    program's transaction. After a transaction, `close` blocks for 10 to 30 ms until the kernel has finished cleaning
    up.
    """

    def __init__(self) -> None:
        """Open the socket.

        :raises OSError: where there is no nf_tables, or no permission to use it.
        """
        super().__init__(nft.NETLINK_NETFILTER, timeout_seconds=0)
        self.enlarge_buffer(socket.SO_SNDBUF, _SEND_BYTES)
        self.commits = 0

    def commit(self, changes: Iterable[nft.Change]) -> None:
        """Carry out `changes` as one transaction: all or none.

        :raises OSError: with the errno of the first change that the kernel refused.
        """
        first = self._next_sequence()
        data, last = nft.batch(changes, first)
        self._sequence = last + 1
        try:
            self.send(data)
            self._read_acknowledgement(first, last)
        except OSError:
            self.discard_waiting()  # further refusals would fill the socket
            raise
        self.commits += 1

    def _read_acknowledgement(self, first: int, last: int) -> None:
        while True:
            for answer in netlink.messages(self.recv(1 << 16)):
                if answer.kind != netlink.ERROR or not first <= answer.sequence <= self._sequence:
                    continue
                if answer.error:
                    reason = f"nf_tables change {answer.sequence - first}: {os.strerror(answer.error)}"
                    raise OSError(answer.error, reason)
                if answer.sequence == last:
                    return

    def generation(self) -> int:
        """Return the generation of the ruleset. Every commit, by any program, increments it."""
        attributes = self._get(nft.GETGEN, 0, b"")
        return int(struct.unpack("!I", (attributes or {})[uapi.NFTA_GEN_ID])[0])

    def has_table(self, family: int, name: str) -> bool:
        """Return whether there is a table."""
        return self._get(nft.GETTABLE, family, nft.text(uapi.NFTA_TABLE_NAME, name)) is not None

    def remove_tables(self, families: Iterable[int], name: str) -> bool:
        """Remove the tables called `name` from these families, in one transaction; return whether there were any.

        :raises OSError: when the kernel refuses.
        """
        existing = [family for family in families if self.has_table(family, name)]
        if existing:
            self.commit(change for family in existing for change in nft.remove_table(family, name))
        return bool(existing)

    def tables(self, family: int) -> list[str]:
        """Return the names of all tables of a family, of all programs.

        :raises OSError: when the kernel refuses.
        """
        return [
            it.get(uapi.NFTA_TABLE_NAME, b"").rstrip(b"\0").decode(errors="replace")
            for it in self._list(nft.GETTABLE, family, b"")
        ]

    def elements(self, family: int, table: str, name: str) -> list[bytes]:
        """Return the elements of a set or map as the kernel lists them: attributes of several elements in each item.

        :raises OSError: when the kernel refuses, as where there is no such set (ENOENT).
        """
        return [
            it.get(uapi.NFTA_SET_ELEM_LIST_ELEMENTS, b"")
            for it in self._list(
                nft.GETSETELEM,
                family,
                nft.text(uapi.NFTA_SET_ELEM_LIST_TABLE, table) + nft.text(uapi.NFTA_SET_ELEM_LIST_SET, name),
            )
        ]

    def has_element(self, family: int, table: str, name: str, key: bytes) -> bool:
        """Return whether a set or map has an element for `key`; False also where there is no such table.

        :raises OSError: when the kernel refuses; before Linux 4.15 it has no such query (EOPNOTSUPP).
        """
        element = nft.nested(uapi.NFTA_SET_ELEM_LIST_ELEMENTS, nft.element(key))
        return (
            self._get(
                nft.GETSETELEM,
                family,
                nft.text(uapi.NFTA_SET_ELEM_LIST_TABLE, table) + nft.text(uapi.NFTA_SET_ELEM_LIST_SET, name) + element,
            )
            is not None
        )

    def seconds_left(self, family: int, table: str, name: str, key: bytes) -> float:
        """Return the time until an element expires; 0 if there is no such element."""
        asked = (
            nft.text(uapi.NFTA_SET_ELEM_LIST_TABLE, table)
            + nft.text(uapi.NFTA_SET_ELEM_LIST_SET, name)
            + nft.nested(uapi.NFTA_SET_ELEM_LIST_ELEMENTS, nft.element(key))
        )
        found = self._get(nft.GETSETELEM, family, asked)
        if found is None:
            return 0.0
        element = netlink.attributes_of(
            netlink.attributes_of(found[uapi.NFTA_SET_ELEM_LIST_ELEMENTS], 0)[uapi.NFTA_LIST_ELEM], 0
        )
        return int.from_bytes(element.get(uapi.NFTA_SET_ELEM_EXPIRATION, b""), "big") / 1000

    def rules_in_chain(self, family: int, table: str, name: str) -> int:
        """Return how many rules a base chain has; 0 when it is not there."""
        attributes = self._get(
            nft.GETCHAIN, family, nft.text(uapi.NFTA_CHAIN_TABLE, table) + nft.text(uapi.NFTA_CHAIN_NAME, name)
        )
        return 0 if attributes is None else int(struct.unpack("!I", attributes[uapi.NFTA_CHAIN_USE])[0])

    def rules(self, family: int, table: str, chain: str = "") -> list[dict[int, bytes]]:
        """Return the attributes of each rule of a table, or of one of its chains; none where that is not there."""
        return self._list(
            nft.GETRULE,
            family,
            nft.text(uapi.NFTA_RULE_TABLE, table) + (nft.text(uapi.NFTA_RULE_CHAIN, chain) if chain else b""),
        )

    def find_counter(self, family: int, table: str, chain: str) -> bytes | None:
        """Return a request for `read_counter`, for the last rule of a chain that has a counter; None if none has."""
        for rule in reversed(self.rules(family, table, chain)):
            if _COUNTER in rule.get(uapi.NFTA_RULE_EXPRESSIONS, b""):
                kinds = (uapi.NFTA_RULE_TABLE, uapi.NFTA_RULE_CHAIN, uapi.NFTA_RULE_HANDLE)
                return nft.query(nft.GETRULE, family, 0, b"".join(netlink.attribute(it, rule[it]) for it in kinds))
        return None

    def read_counter(self, request: bytes) -> int | None:
        """Return how many packets a rule has counted; None if the rule is gone.

        A holder calls this four times for each heartbeat, so it decodes nothing but the counter.

        :raises OSError: when the kernel refuses.
        """
        try:
            rule = self.ask_one(request)
        except FileNotFoundError:
            return None
        _, _, data = rule.partition(_COUNTER)  # NFTA_EXPR_DATA follows the name, with a header of 4 bytes
        for kind, value in netlink.each_attribute(data, 4):
            if kind == uapi.NFTA_COUNTER_PACKETS:
                return int.from_bytes(value, "big")
        return None

    def size_of(self, family: int, table: str, name: str) -> int:
        """Return how many elements a set or map has.

        :raises OSError: as `elements`.
        """
        return sum(1 for listed in self.elements(family, table, name) for _ in netlink.each_attribute(listed, 0))

    def _list(self, kind: int, family: int, attributes: bytes) -> list[dict[int, bytes]]:
        """Return the attributes of all objects of a kind."""
        answers = self.ask(nft.query(kind, family, 0, attributes, is_list=True))
        return [netlink.attributes_of(answer.body, 4) for answer in answers]

    def _get(self, kind: int, family: int, attributes: bytes) -> dict[int, bytes] | None:
        """Return the attributes of one object; None if there is none."""
        try:
            body = self.ask_one(nft.query(kind, family, 0, attributes))
        except FileNotFoundError:
            return None
        return netlink.attributes_of(body, 4)
