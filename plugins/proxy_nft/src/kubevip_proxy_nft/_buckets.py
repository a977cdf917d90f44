"""Assigns backends to buckets. The kernel picks a bucket for each connection: at random, in order, or by hash."""

from __future__ import annotations

import math
from array import array
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache

from kubevip_dataplane.pool import Rendezvous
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

    The number of buckets is fixed, so when a backend is added or removed, only its own clients move.
    """
    by_bucket = zip(*map(_scores_of, targets), strict=True)
    return [scores.index(max(scores)) for scores in by_bucket]


@lru_cache(maxsize=4096)  # 2 KiB each
def _scores_of(target: Target) -> Sequence[float]:
    """Return a backend's score for each bucket. Cached, because hashing for 1,000 backends takes 0.2 s."""
    key = f"{target.address} {target.port}"
    return array("d", [Rendezvous.score(key, target.weight, str(bucket)) for bucket in range(MAX_BUCKETS)])


#: The order for each value of `Balanced.draws`.
ORDERS: Mapping[str, Callable[[Sequence[Target]], list[int]]] = {
    "random": order_at_random,
    "turns": order_round_robin,
    "source": order_by_client,
}
