"""Remembers which Kubernetes Services wait for an address, so that the allocator can retry them when one is freed.

A Service waits either for a specific address that it requested, or for any address of a full pool. In a pool's queue
the oldest Service comes first. A `Claim` is the summary of one Service, and a `Key` is its namespace and name.
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from kubevip import IPAddress
    from kubevip_cloud_provider._allocation.claim import Claim
    from kubevip_k8s import Key

#: The name of a pool and an IP version. Each such pair has its own queue.
PoolFamily = tuple[str, int]


class Waiting:
    """The Services that wait for an address, indexed by the address or the pool that they wait for.

    A Service that waits for several addresses or pools is woken as soon as any of them is available.
    """

    def __init__(self) -> None:
        self._queues: dict[PoolFamily, list[tuple[tuple[str, Key], Key]]] = {}
        self._queued: set[tuple[PoolFamily, Key]] = set()  # a Service keeps its one place in a queue after `forget`
        self._families: dict[Key, set[PoolFamily]] = {}
        self._for_address: dict[IPAddress, dict[Key, None]] = {}
        self._addresses: dict[Key, tuple[IPAddress, ...]] = {}

    def __len__(self) -> int:
        return len(self._families.keys() | self._addresses.keys())

    def wait_for_any(self, claim: Claim, pool: str, version: int) -> None:
        """Wait for an address of a pool."""
        family = pool, version
        self._families.setdefault(claim.key, set()).add(family)
        if (family, claim.key) not in self._queued:
            self._queued.add((family, claim.key))
            heappush(self._queues.setdefault(family, []), (claim.age_order, claim.key))

    def wait_for(self, claim: Claim, addresses: tuple[IPAddress, ...]) -> None:
        """Wait for addresses that were asked for."""
        self._addresses[claim.key] = addresses
        for address in addresses:
            self._for_address.setdefault(address, {})[claim.key] = None

    def forget(self, key: Key) -> None:
        """Record that a Service no longer waits. Its entries stay in the queues, and are skipped later."""
        self._families.pop(key, None)
        for address in self._addresses.pop(key, ()):
            keys = self._for_address[address]
            del keys[key]
            if not keys:
                del self._for_address[address]

    def waiting_for(self, address: IPAddress) -> tuple[Key, ...]:
        """Return the Services that asked for an address."""
        return tuple(self._for_address.get(address, ()))

    def waiting_in(self, namespace: str) -> Iterator[Key]:
        """Yield the Services of a namespace that wait for any address."""
        return (key for key in tuple(self._families) if key[0] == namespace)

    def next(self, has_free: Callable[[str, int], bool]) -> Iterator[Key]:
        """Yield the oldest waiting Service of each pool that has a free address."""
        for family, queue in tuple(self._queues.items()):
            while queue and family not in self._families.get(queue[0][1], ()):
                self._queued.remove((family, heappop(queue)[1]))
            if not queue:
                del self._queues[family]
            elif has_free(*family):
                yield queue[0][1]
