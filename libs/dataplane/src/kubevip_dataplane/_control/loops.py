"""Finds the backends that are their own load balancer, because one client of such a backend would use all connections.

A *listener* is a load balancer on one address and port. A backend is a loop if it has the listener's port, and one of
these addresses:

- The address of any listener of the same load balancer. If a name has an IPv4 and an IPv6 virtual IP, the two listeners
  would otherwise call each other.
- For a listener on all addresses, an address that this machine has at the moment, which a failover can change.
  The addresses on `kube-ipvs0` do not count, because IPVS takes their connections before the listener gets them.

A backend is also a loop if it is another listener on this node, which sends the requests back; see `paths.py`. Each
proxy has its own `Loops`, so they tell each other their listeners through a value of `Host.shared`.
"""

from __future__ import annotations

import socket
from collections import defaultdict
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TYPE_CHECKING, NamedTuple, cast

from anyio import CapacityLimiter, Event, create_task_group, sleep, to_thread

from kubevip import Latest, in_turns
from kubevip_dataplane.options import path_of
from kubevip_dataplane.paths import Destination, Hop, find_way_back
from kubevip_netfilter.address_changes import AddressChanges
from kubevip_netfilter.devices import read_devices
from kubevip_netfilter.local_address import is_local

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set

    from kubevip import Backend, IPAddress, Listener
    from kubevip_dataplane._control.names import Resolved
    from kubevip_dataplane.paths import Flow

#: Changes within this time are handled together. It also lets the kernel update its routes after a new address.
BATCH_SECONDS = 0.05

#: The name in `Host.shared` under which each proxy has its listeners.
SHARED_LISTENERS = "listeners of the dataplane"

_IPVS_INTERFACE = "kube-ipvs0"
_LOOPBACK: dict[int, IPAddress] = {4: IPv4Address("127.0.0.1"), 6: IPv6Address("::1")}


class _Shared(NamedTuple):
    """A listener with some of its backends, as the other proxies see it."""

    name: str
    address: str  # empty for every address
    port: int
    flows: Sequence[Flow]
    destinations: Sequence[Destination]


class _Follower(NamedTuple):
    listener: Listener
    changed: Callable[[], None]
    flows: Sequence[Flow] = ()
    """The listener's routes; empty if no request is followed through it."""
    may_loop: Set[str] = frozenset()
    """The configured backends that may be the listener itself."""
    destinations: Sequence[Destination] = ()
    found: Mapping[Destination, str] = {}
    """The destinations that are loops, each with the reason."""


class Loops:
    """Knows the listeners of one proxy, active or on standby, and tells each which of its backends are loops.

    :param shared: the value `SHARED_LISTENERS` of `Host.shared`; None: this is the only proxy.
    """

    def __init__(self, shared: Latest[Mapping[str, object]] | None = None) -> None:
        self._followers: dict[object, _Follower] = {}
        # By the name of the load balancer, and by address: the owners that listen there.
        self._listening: defaultdict[str, defaultdict[IPAddress | None, set[object]]]
        self._listening = defaultdict(lambda: defaultdict(set))
        self._shared: Latest[Mapping[str, object]] = Latest({}) if shared is None else shared
        self._hops: dict[int, dict[IPAddress | None, Hop]] = {}  # the listeners of all proxies, by port and address
        self._is_local: dict[IPAddress, bool] = {}  # a cache, until the addresses of this machine change
        self._needs_addresses = Event()
        self._wake = Event()

    def follow(
        self,
        owner: object,
        listener: Listener,
        changed: Callable[[], None],
        may_loop: Set[str] = frozenset(),
        flows: Sequence[Flow] = (),
    ) -> None:
        """Note that `owner` has backends of `listener`. `changed` is called when `find` would give another result.

        :param may_loop: the configured backends, as "HOST:PORT", that may be `listener` itself.
        :param flows: the routes of `listener`; without any, no request is followed through it.
        """
        known = self._followers.get(owner)
        if known is None or _identity_of(known.listener) != _identity_of(listener):
            self.forget(owner)
            known = _Follower(listener, changed)
            self._listening[listener.name][_address_of(listener)].add(owner)
            self._wake.set()
        if flows != known.flows:
            self._wake.set()
        self._followers[owner] = known._replace(flows=flows, may_loop=may_loop)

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

    def find(self, owner: object, resolved: Resolved, configured: Iterable[Backend]) -> Mapping[Destination, str]:
        """Return the loops among all backends of `owner`, each with the reason."""
        follower = self._followers.get(owner)
        if follower is None:
            return {}
        destinations = tuple(_list_destinations(resolved, configured))
        if destinations != follower.destinations:
            follower = follower._replace(destinations=destinations)
            if self._may_lead_to_listener(follower):  # otherwise every request gets out, whatever the backends are
                self._wake.set()
        found = self._find_loops(follower)
        self._followers[owner] = follower._replace(found=found)
        return found

    async def run(self) -> None:
        """Call the followers when another listener or an address has changed their result, until cancelled."""
        stop_following = self._shared.follow(lambda _: self._wake.set())
        try:
            async with create_task_group() as tg:
                tg.start_soon(self._follow_addresses)
                while True:
                    await self._wake.wait()
                    self._wake = Event()
                    await self._update_followers()
                    await sleep(BATCH_SECONDS)
        finally:
            stop_following()
            self._share(())

    async def _update_followers(self) -> None:
        self._share(tuple(_describe(it) for it in self._followers.values() if it.flows))
        self._hops = _index_hops(cast("Iterable[Iterable[_Shared]]", self._shared.value.values()))
        async for owner in in_turns(tuple(self._followers)):
            follower = self._followers.get(owner)
            if follower and self._find_loops(follower) != follower.found:
                follower.changed()

    def _share(self, listeners: Sequence[_Shared]) -> None:
        """Tell the other proxies the listeners of this one."""
        key = str(id(self))
        if listeners != self._shared.value.get(key, ()):
            others = {name: it for name, it in self._shared.value.items() if name != key}
            self._shared.set(others | {key: listeners} if listeners else others)

    def _find_loops(self, follower: _Follower) -> dict[Destination, str]:
        listener = follower.listener
        origin = self._hop_of(follower)
        found: dict[Destination, str] = {}
        for it in follower.destinations:
            if it.port == listener.port and self._is_itself(listener, _destination_of(it.address)):
                if it.written not in follower.may_loop:
                    found[it] = f"{it.key} is this load balancer itself"
            elif origin is not None and (other := find_way_back(origin, it, self._find_hop)):
                found[it] = f"{it.key} leads through {other!r} back to this load balancer itself"
        return found

    def _hop_of(self, follower: _Follower) -> Hop | None:
        """Return a follower's listener as it was last shared."""
        listener = follower.listener
        return self._hops.get(listener.port, {}).get(_address_of(listener)) if follower.flows else None

    def _may_lead_to_listener(self, follower: _Follower) -> bool:
        """Return whether a backend of a follower's listener is a listener too, now or as it was last shared."""
        hop = self._hop_of(follower)
        return hop is not None and any(
            self._find_hop(it) for part in (follower.destinations, *hop.parts) for it in part
        )

    def _is_itself(self, listener: Listener, destination: IPAddress) -> bool:
        address = _address_of(listener)
        if address is not None and not address.is_unspecified:
            return destination in self._listening[listener.name]
        return (address is None or destination.version == address.version) and self._has_address(destination)

    def _find_hop(self, destination: Destination) -> Hop | None:
        """Return the listener of any proxy that gets the connections to `destination`."""
        hops = self._hops.get(destination.port)
        if hops is None:
            return None
        address = _destination_of(destination.address)
        if address in hops:
            return hops[address]
        on_all = hops.get(type(address)(0)) or hops.get(None)
        return on_all if on_all and self._has_address(address) else None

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
                destinations = (it for follower in self._followers.values() for it in follower.destinations)
                ports = self._hops.keys() | {it.listener.port for it in self._followers.values()}
                wanted = {_destination_of(it.address) for it in destinations if it.port in ports}
                known = wanted & self._is_local.keys()
                self._is_local = await to_thread.run_sync(_test_addresses, known, limiter=limiter)
                self._wake.set()
                await changes.wait()


def _list_destinations(resolved: Resolved, configured: Iterable[Backend]) -> Iterator[Destination]:
    """Yield each known address of each of the `configured` backends."""
    written = {str(it): it for it in configured}
    for backend in resolved.backends:
        key = str(backend)
        if key not in resolved.unknown:
            is_spare = backend.is_backup or not backend.weight
            is_encrypted = (backend.url or "").lower().startswith("https://")
            tls_host = (backend.host or backend.address) if is_encrypted else None
            for name in (*resolved.aliases.get(key, ()), key):
                if name in written:
                    changes_path = bool(path_of(written[name]))
                    yield Destination(name, key, backend.address, backend.port, is_spare, changes_path, tls_host)


def _describe(follower: _Follower) -> _Shared:
    listener = follower.listener
    return _Shared(listener.name, str(listener.address or ""), listener.port, follower.flows, follower.destinations)


def _index_hops(proxies: Iterable[Iterable[_Shared]]) -> dict[int, dict[IPAddress | None, Hop]]:
    """Return the listeners by port and address."""
    hops: dict[int, dict[IPAddress | None, Hop]] = {}
    for listener in (it for listeners in proxies for it in listeners):
        address = _parse_address(listener.address) if listener.address else None
        hop = hops.setdefault(listener.port, {}).setdefault(address, Hop(listener.name, listener.flows))
        hop.parts.append(listener.destinations)
    return hops


def mark_loops(resolved: Resolved, configured: Iterable[Backend], loops: Mapping[Destination, str]) -> Resolved:
    """Return `resolved` with those of the `configured` backends down that lead to one of `loops`.

    :param loops: the result of `Loops.find`.
    """
    written = {str(it): it for it in configured}
    looping = defaultdict[str, dict[str, str]](dict)  # by address: the reason for each configured backend
    for destination, reason in loops.items():
        looping[destination.key][destination.written] = reason
    backends: dict[str, Backend] = {}
    aliases = dict(resolved.aliases)
    reasons: dict[str, str] = {}
    for backend in resolved.backends:
        key = str(backend)
        if key not in looping:
            backends[key] = backend
            continue
        users = looping[key]
        others = [it for it in aliases.pop(key, ()) if it not in users]
        if others or (key in written and key not in users):
            backends[key] = backend
            aliases[key] = others
            users.pop(key, None)  # the address stays for its other users
        for user, reason in users.items():
            backends[user] = written[user]
            reasons[user] = reason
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
def _parse_address(host: str) -> IPAddress:
    return ip_address(host.partition("%")[0])


@lru_cache(maxsize=20_000)
def _destination_of(host: str) -> IPAddress:
    """Return the address that a connection to `host` reaches. DNS filters answer with 0.0.0.0, which is loopback."""
    address = _parse_address(host)
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    return _LOOPBACK[address.version] if address.is_unspecified else address
