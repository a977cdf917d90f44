"""Chooses the *targets* of a load balancer (the backends that get new connections), and says why others are down."""

from __future__ import annotations

from collections import defaultdict
from functools import lru_cache
from ipaddress import ip_address
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip_proxy_nft._conditions import why_no_loopback
from kubevip_proxy_nft._rules.balanced import Target

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from kubevip import Backend, IPAddress


#: Parses an address, with a cache, because parsing is most of the work for 10,000 backends.
read_address = lru_cache(maxsize=20_000)(ip_address)


@lru_cache(maxsize=20_000)
def _make_target(host: str, port: int, weight: int) -> Target:
    return Target(address=read_address(host), port=port, weight=weight)


@lru_cache(maxsize=20_000)
def _is_loopback(host: str) -> bool:
    return read_address(host).is_loopback


def without_other_versions(backends: Sequence[Backend], versions: Collection[int]) -> Sequence[Backend]:
    """Leave out a host name's addresses of other IP versions, if the name also has an address of `versions`."""
    usable = {it.host for it in backends if it.host and read_address(it.address).version in versions}
    return [it for it in backends if it.host not in usable or read_address(it.address).version in versions]


def select(
    backends: Iterable[Backend],
    down: Mapping[str, str],
    address_of: Callable[[Backend], str | None],
    versions: Collection[int],
    *,
    routes_loopback: bool = False,
) -> tuple[tuple[Target, ...], dict[str, str]]:
    """Return where new connections go, and why backends are down, by `str(backend)`.

    Backups are used only while no other backend is up, as in the user space proxies.

    :param down: the reasons that are known already.
    :param versions: the IP versions of the clients. The kernel does not translate between IPv4 and IPv6.
    :param routes_loopback: whether the kernel passes packets of other machines to 127.0.0.0/8.
    """
    reasons = dict(down)
    up: list[tuple[Backend, Target]] = []
    for backend in backends:
        host = address_of(backend)
        if not backend.weight or str(backend) in reasons or host is None:
            continue
        target = _make_target(host, backend.port, backend.weight)
        if target.address.version not in versions:
            reasons[str(backend)] = (
                f"clients come over IPv{min(versions)}: the kernel forwards them to such backends only"
            )
        elif _is_loopback(host) and (reason := why_no_loopback(target.address, is_routed=routes_loopback)):
            reasons[str(backend)] = reason
        else:
            up.append((backend, target))
    used = [(backend, target) for backend, target in up if not backend.is_backup] or up
    return tuple(target for _, target in used), reasons


def find_shared_machines(known: Mapping[tuple[IPAddress, int], Backend]) -> dict[Target, Target]:
    """Map each target that shares its address to the same target with `machine`. `known` has all backends."""
    ports: defaultdict[tuple[IPAddress, bool], list[tuple[int, int]]] = defaultdict(list)
    for (address, port), backend in known.items():
        ports[address, backend.is_backup].append((port, backend.weight))

    shared: dict[Target, Target] = {}
    for (address, _), backends in ports.items():
        if len(backends) > 1:
            machine = frozenset(backends)
            for port, weight in machine:
                target = Target(address=address, port=port, weight=weight)
                shared[target] = evolve(target, machine=machine)
    return shared
