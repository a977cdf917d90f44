"""Finds the backends that are their own load balancer, because one client of such a backend would use all connections.

A *listener* is a load balancer on one address and port. A backend is a loop if it has the listener's port, and one of
these addresses:

- The address of any listener of the same load balancer. If a name has an IPv4 and an IPv6 virtual IP, the two listeners
  would otherwise call each other.
- For a listener on all addresses, an address that this machine has at the moment, which a failover can change.
  The addresses on `kube-ipvs0` do not count, because IPVS takes their connections before the listener gets them.
"""

from __future__ import annotations

import socket
from collections import defaultdict
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TYPE_CHECKING, NamedTuple

from anyio import CapacityLimiter, Event, create_task_group, sleep, to_thread

from kubevip import in_turns
from kubevip_netfilter.address_changes import AddressChanges
from kubevip_netfilter.devices import read_devices
from kubevip_netfilter.local_address import is_local

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Set

    from kubevip import Backend, IPAddress, Listener
    from kubevip_dataplane._control.names import Resolved

#: Changes within this time are handled together. It also lets the kernel update its routes after a new address.
BATCH_SECONDS = 0.05

_IPVS_INTERFACE = "kube-ipvs0"
_LOOPBACK: dict[int, IPAddress] = {4: IPv4Address("127.0.0.1"), 6: IPv6Address("::1")}


class _Follower(NamedTuple):
    listener: Listener
    changed: Callable[[], None]
    candidates: frozenset[str] = frozenset()
    """The addresses of the backends that have the listener's port."""
    found: frozenset[str] = frozenset()
    """Those candidates that are loops."""


class Loops:
    """Knows the listeners of one proxy, active or on standby, and tells each which of its backends are loops."""

    def __init__(self) -> None:
        self._followers: dict[object, _Follower] = {}
        # By the name of the load balancer, and by address: the owners that listen there.
        self._listening: defaultdict[str, defaultdict[IPAddress | None, set[object]]]
        self._listening = defaultdict(lambda: defaultdict(set))
        self._is_local: dict[IPAddress, bool] = {}  # a cache, until the addresses of this machine change
        self._needs_addresses = Event()
        self._wake = Event()

    def follow(self, owner: object, listener: Listener, changed: Callable[[], None]) -> None:
        """Note that `owner` has backends of `listener`. `changed` is called when `find` would give another result."""
        known = self._followers.get(owner)
        if known is None or _identity_of(known.listener) != _identity_of(listener):
            self.forget(owner)
            self._followers[owner] = _Follower(listener, changed)
            self._listening[listener.name][_address_of(listener)].add(owner)
            self._wake.set()

    def forget(self, owner: object) -> None:
        """Undo `follow`."""
        follower = self._followers.pop(owner, None)
        if follower is None:
            return
        address = _address_of(follower.listener)
        addresses = self._listening[follower.listener.name]
        addresses[address].remove(owner)
        if not addresses[address]:
            del addresses[address]
        if not addresses:
            del self._listening[follower.listener.name]
        self._wake.set()

    def find(self, owner: object, backends: Iterable[Backend]) -> set[str]:
        """Return the loops among all `backends` of `owner`, as `str(backend)`. Each must have an IP address."""
        follower = self._followers.get(owner)
        if follower is None:
            return set()
        on_port = [it for it in backends if it.port == follower.listener.port]
        candidates = frozenset(it.address for it in on_port)
        found = self._find_loops(follower.listener, candidates)
        self._followers[owner] = follower._replace(candidates=candidates, found=found)
        return {str(it) for it in on_port if it.address in found}

    async def run(self) -> None:
        """Call the followers when another listener or an address has changed their result, until cancelled."""
        async with create_task_group() as tg:
            tg.start_soon(self._follow_addresses)
            while True:
                await self._wake.wait()
                self._wake = Event()
                async for owner in in_turns(tuple(self._followers)):
                    follower = self._followers.get(owner)
                    if follower and self._find_loops(follower.listener, follower.candidates) != follower.found:
                        follower.changed()
                await sleep(BATCH_SECONDS)

    def _find_loops(self, listener: Listener, candidates: Iterable[str]) -> frozenset[str]:
        address = _address_of(listener)
        if address is not None and not address.is_unspecified:
            listening = self._listening[listener.name]
            return frozenset(it for it in candidates if _destination_of(it) in listening)
        reached = (it for it in candidates if address is None or _destination_of(it).version == address.version)
        return frozenset(it for it in reached if self._has_address(_destination_of(it)))

    def _has_address(self, address: IPAddress) -> bool:
        if address not in self._is_local:
            self._is_local |= _test_addresses([address])
            self._needs_addresses.set()
        return self._is_local[address]

    async def _follow_addresses(self) -> None:
        await self._needs_addresses.wait()
        limiter = CapacityLimiter(1)
        with suppress(OSError), AddressChanges() as changes:  # without netlink, the first results stay
            while True:
                await sleep(BATCH_SECONDS)
                wanted = {_destination_of(it) for follower in self._followers.values() for it in follower.candidates}
                known = wanted & self._is_local.keys()
                self._is_local = await to_thread.run_sync(_test_addresses, known, limiter=limiter)
                self._wake.set()
                await changes.wait()


def mark_loops(resolved: Resolved, configured: Iterable[Backend], loops: Set[str], may_loop: Set[str]) -> Resolved:
    """Return `resolved` with those of the `configured` backends down that lead to one of `loops`.

    :param loops: the result of `Loops.find`.
    :param may_loop: the configured backends, as "HOST:PORT", that keep such an address.
    """
    written = {str(it): it for it in configured}
    backends: dict[str, Backend] = {}
    aliases = dict(resolved.aliases)
    reasons: dict[str, str] = {}
    for backend in resolved.backends:
        key = str(backend)
        if key not in loops:
            backends[key] = backend
            continue
        names = aliases.pop(key, ())
        users = [it for it in (*names, key) if it in written]
        if not may_loop.isdisjoint(users):
            backends[key] = backend
            aliases[key] = [it for it in names if it in may_loop]
            users = [it for it in names if it not in may_loop]
        for user in users:
            backends[user] = written[user]
            reasons[user] = f"{key} is this load balancer itself"
    unknown = {**resolved.unknown, **reasons}
    return resolved._replace(backends=(*backends.values(),), unknown=unknown, aliases=aliases, loops=frozenset(reasons))


def _test_addresses(addresses: Iterable[IPAddress]) -> dict[IPAddress, bool]:
    """Return whether a listener on all addresses gets the connections to each of `addresses`.

    The result may have all addresses of IPVS too, so that the cache spares reading them again for each backend.
    """
    found = {address: is_local(address) for address in addresses}
    if any(found.values()):
        found |= dict.fromkeys(_read_ipvs_addresses(), False)
    return found


def _read_ipvs_addresses() -> list[IPAddress]:
    try:
        index = socket.if_nametoindex(_IPVS_INTERFACE)
        _, addresses = read_devices()
    except OSError:  # most machines lack that interface
        return []
    return [it.address for it in addresses if it.ifindex == index]


def _identity_of(listener: Listener) -> object:
    return listener.name, listener.address, listener.port


def _address_of(listener: Listener) -> IPAddress | None:
    return None if listener.address is None else ip_address(listener.address.packed)  # without its zone


@lru_cache(maxsize=20_000)
def _destination_of(host: str) -> IPAddress:
    """Return the address that a connection to `host` reaches. DNS filters answer with 0.0.0.0, which is loopback."""
    address = ip_address(host.partition("%")[0])
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    return _LOOPBACK[address.version] if address.is_unspecified else address
