"""Assigns backends to buckets. The kernel picks a bucket for each connection: at random, in order, or by hash."""

from __future__ import annotations

import math
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache

from kubevip import IPAddress
from kubevip_dataplane.pool import MachineRendezvous, Rendezvous
from kubevip_proxy_nft._rules.balanced import Target

#: The maximum number of buckets, unless there are more backends. Weights are exact up to this sum.
MAX_BUCKETS = 256


def allocate_buckets(weights: Sequence[int]) -> list[int]:
    """Return the backend of each bucket, as an index into `weights`. Buckets are allocated in proportion to weight.

    If that would need more than MAX_BUCKETS buckets, the shares are rounded, and each backend gets at least one.
    """
    if not weights:
        return []
    divisor = math.gcd(*weights)
    buckets = [weight // divisor for weight in weights]
    total = sum(buckets)
    if total > MAX_BUCKETS:
        buckets = [max(1, round(bucket * MAX_BUCKETS / total)) for bucket in buckets]
    return [index for index, count in enumerate(buckets) for _ in range(count)]


def order_at_random(targets: Sequence[Target]) -> list[int]:
    """Return the backend of each bucket, for buckets that are picked at random."""
    return allocate_buckets([target.weight for target in targets])


def order_round_robin(targets: Sequence[Target]) -> list[int]:
    """Return the backend of each bucket, for round robin. The buckets of a heavy backend are spread out."""
    shares = Counter(allocate_buckets([target.weight for target in targets]))
    # Each backend spreads its buckets evenly over one round, which runs from 0 to 1.
    times = sorted(((bucket + 0.5) / count, index) for index, count in shares.items() for bucket in range(count))
    return [index for _, index in times]


def order_by_client(targets: Sequence[Target]) -> list[int]:
    """Return the backend of each bucket, for buckets that are picked by a hash of the client.

    The number of buckets is fixed, so when a backend fails or returns, only its own clients move. A bucket gets the
    same machine on every port.
    """
    return _choose_highest(map(_scores_by_machine, targets))


def order_for_direct_return(targets: Sequence[Target]) -> list[int]:
    """Return the backend of each bucket, for direct server return.

    Open connections survive a failover only if both nodes have the same order, so no release may change it.
    """
    return _choose_highest(_scores_by_port(it.address, it.port, it.weight) for it in targets)


def _choose_highest(scores_of_backends: Iterable[Sequence[float]]) -> list[int]:
    return [scores.index(max(scores)) for scores in zip(*scores_of_backends, strict=True)]


@lru_cache(maxsize=4096)  # 2 KiB each
def _scores_by_machine(target: Target) -> Sequence[float]:
    if not target.machine:
        return _scores_of(str(target.address), target.weight)
    scores = _scores_by_port(target.address, target.port, target.weight)
    delays = _delays_of(target.address, target.machine)
    return array("d", map(MachineRendezvous.add_delay, scores, delays, strict=False))


@lru_cache(maxsize=4096)
def _scores_by_port(address: IPAddress, port: int, weight: int) -> Sequence[float]:
    return _scores_of(f"{address} {port}", weight)


def _scores_of(key: str, weight: int) -> Sequence[float]:
    """Return a backend's score for each bucket. Callers cache it, because hashing for 1,000 backends takes 0.2 s."""
    return array("d", [Rendezvous.score(key, weight, str(bucket)) for bucket in range(MAX_BUCKETS)])


@lru_cache(maxsize=128)
def _delays_of(address: IPAddress, machine: frozenset[tuple[int, int]]) -> Sequence[float]:
    """Return the delay of a machine's backends for each bucket."""
    weights = MachineRendezvous.weigh_drained(dict(machine))
    of_ports = zip(*(_scores_by_port(address, port, weight) for port, weight in weights.items()), strict=True)
    of_machine = _scores_of(str(address), sum(weights.values()))
    return array("d", map(MachineRendezvous.find_delay, of_machine, of_ports, strict=False))


#: The order for each value of `Balanced.draws`.
ORDERS: Mapping[str, Callable[[Sequence[Target]], list[int]]] = {
    "random": order_at_random,
    "turns": order_round_robin,
    "source": order_by_client,
}
