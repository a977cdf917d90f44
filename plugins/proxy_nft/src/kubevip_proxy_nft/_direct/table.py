"""Maintains the nftables table for direct server return (DSR) in one IP version. The first listener creates it.

A *listener* is one balanced port, and its *targets* are the backends that get new connections. A hash of the client
selects a *bucket*, which names a target. Listeners with the same targets share one *pool* of buckets. A *flow* is the
kernel's record of which backend has a connection. A *probe* tests whether a backend is set up for DSR.

The base class writes the entries that `put` queues. Besides the listeners' entries, this table has one entry for each
pool (key `p...`), and one for the ICMP errors of each address (key `e...`).
"""

from __future__ import annotations

import errno
import socket
from collections import defaultdict
from contextlib import closing, suppress
from hashlib import blake2b
from typing import TYPE_CHECKING

from kubevip_netfilter import translation as to
from kubevip_netfilter.nftables import keys_of
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_netfilter.segments import RawSender, packet
from kubevip_proxy_nft._buckets import order_for_direct_return
from kubevip_proxy_nft._kernel.kept_table import KeptTable
from kubevip_proxy_nft._rules import direct as rules
from kubevip_proxy_nft._rules.balanced import TRANSPORTS
from kubevip_proxy_nft._rules.table import TransactionDraft

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from kubevip_netfilter.nftables import Change
    from kubevip_proxy_nft._kernel.kept_table import EntryKey, Wanted
    from kubevip_proxy_nft._rules.balanced import Target

_LOOPBACK = {4: socket.inet_aton("127.0.0.1"), 6: bytes(15) + b"\1"}


class DirectTable(KeptTable):
    """The rules of `kubevip_proxy_nft._rules.direct`. The methods that read or change flows block: use a thread.

    :raises OSError: where there is no nf_tables; from those methods also while the table is made again.
    """

    def __init__(self, name: str, version: int) -> None:
        super().__init__(name, to.FAMILIES[version].protocol)
        self.version = version
        self._rules = rules.DirectRules(version)
        self._pools: dict[bytes, tuple[tuple[Target, ...], set[object]]] = {}  # targets and listeners, by number
        self._pool_of: dict[object, bytes] = {}
        self._backends: defaultdict[bytes, dict[object, set[bytes]]] = defaultdict(dict)  # by address and listener

    def use_pool(self, owner: object, targets: tuple[Target, ...]) -> bytes:
        """Queue the buckets of `targets`, unless another listener has the same targets. Return the id of their pool.

        The id is a hash of the targets, so that the next version of kubevip finds the same pool after an upgrade.
        """
        pool = blake2b(repr(targets).encode(), digest_size=4).digest()
        while pool in self._pools and self._pools[pool][0] != targets:
            pool = blake2b(pool, digest_size=4).digest()
        if self._pool_of.get(owner) != pool:
            self.leave_pool(owner)
            if pool not in self._pools:
                self.put(
                    b"p" + pool, self, lambda: rules.elements_of_pool(pool, targets, order_for_direct_return(targets))
                )
            self._pools.setdefault(pool, (targets, set()))[1].add(owner)
            self._pool_of[owner] = pool
        return pool

    def leave_pool(self, owner: object) -> None:
        """Undo `use_pool`. A pool is removed together with its last listener."""
        if (pool := self._pool_of.pop(owner, None)) is not None:
            self._pools[pool][1].remove(owner)
            if not self._pools[pool][1]:
                del self._pools[pool]
                self.remove(b"p" + pool, self)

    def copy_errors(self, address: bytes, owner: object, backends: set[bytes]) -> None:
        """Send copies of ICMP errors for `address` to `backends`, in addition to the backends of other listeners."""
        by_listener = self._backends[address]
        by_listener[owner] = backends
        if not backends:
            del by_listener[owner]
        if by_listener:
            self.put(
                b"e" + address, self, rules.elements_for_errors(address, set[bytes]().union(*by_listener.values()))
            )
        else:
            del self._backends[address]
            self.remove(b"e" + address, self)

    @property
    def probe_sequence(self) -> int:
        """The sequence number of the probes whose answers the table records."""
        return rules.probe_sequence(self._secret)

    def read_flows(self) -> set[bytes]:
        """Return the open flows; see `kubevip_proxy_nft._rules.direct.read_flows`."""
        return {
            flow
            for name, transport in TRANSPORTS.items()
            for elements in self._read(f"flows_{name}")
            for flow in rules.read_flows(elements, transport, self.version)
        }

    def change_flows(self, flows: Iterable[bytes], *, is_added: bool) -> None:
        """Add or delete flows by sending control packets, which needs no transaction."""
        with closing(RawSender(self._secret[:4])) as sender:
            for flow in flows:
                ends, datagram = rules.order(flow, self._secret, is_added=is_added)
                sender.send(packet(ends, socket.IPPROTO_UDP, datagram), _LOOPBACK[self.version])

    def read_counts(self) -> Iterator[tuple[bytes, int]]:
        """Yield the key of a listener with the number of a backend, and the count of their new connections."""
        return ((key, packets) for it in self._read("connections") for key, packets, _ in to.counts_of(it))

    def read_answers(self, name: str) -> set[bytes]:
        """Return the keys of one of the sets for answers to probes."""
        return {key for elements in self._read(name) for key in keys_of(elements)}

    def _read(self, name: str) -> list[bytes]:
        with NftablesSocket() as netlink:
            return netlink.elements(self._family, self.name, name)

    def _write_changes(self, due: Mapping[EntryKey, Wanted]) -> None:
        if self._is_installed or any(due.values()):  # without listeners a kernel that lacks `dup` is no problem
            super()._write_changes(due)

    def _draft(self) -> TransactionDraft:
        return TransactionDraft(self.name, self._chains, self._family, self._rules.rules_of)

    def _install(self, changes: list[Change]) -> None:
        self._netlink.install([self._family], [*self._rules.install(self.name, self._secret), *changes])
        self._is_installed = True
        with suppress(OSError):  # the first packet that reaches the chain `original`; see `nftables_writer`
            self.change_flows([bytes(13 + 2 * to.FAMILIES[self.version].size)], is_added=False)

    def _explain(self, error: OSError) -> str:
        if error.errno not in (errno.ENOENT, errno.EOPNOTSUPP):
            return super()._explain(error)
        modules = f"nft_dup_ipv{self.version}, nft_fib_ipv{self.version} and nft_reject_ipv{self.version}"
        return (
            f"the kernel does not support direct server return ({error.strerror}): it needs Linux 5.12 with nft_hash, "
            f"{modules}"
        )
