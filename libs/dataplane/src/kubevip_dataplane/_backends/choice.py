"""The two balancing algorithms: smooth weighted round robin, and rendezvous hashing for sticky sessions.

The *candidates* are backends. The workers of the proxies tcp and http, and the proxy nft, choose with these classes.

Round robin: at each choice, every candidate's credit grows by its weight. The candidate with the highest credit is
chosen, and its credit is reduced by the sum of all weights. So each candidate is chosen in proportion to its weight,
and the choices of a heavy candidate are spread over the cycle.

Rendezvous hashing (Thaler and Ravishankar, 1998): each pair of client and candidate is hashed to a score, and the
highest score wins. It needs no state, so all workers and nodes make the same choice. When a candidate is added or
removed, only the clients of that candidate move.
"""

from __future__ import annotations

import math
from hashlib import blake2b
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence


class RoundRobin:
    """Smooth weighted round robin among `len(weights)` candidates, which are identified by their index."""

    def __init__(self, weights: Sequence[int]) -> None:
        if any(weight < 1 for weight in weights):
            raise ValueError("a weight is at least 1")
        self.weights: list[float] = [*weights]
        """The weights; they may be changed at any time."""
        self._credits = [0.0] * len(weights)

    def choose(self, candidates: Iterable[int]) -> int | None:
        """Return the next of `candidates`; None when there are none. The lowest index wins a tie."""
        credits = self._credits
        weights = self.weights
        best = None
        highest = 0.0
        total = 0.0
        for index in candidates:
            weight = weights[index]
            total += weight
            credits[index] = credit = credits[index] + weight
            if best is None or credit > highest:
                best = index
                highest = credit
        if best is not None:
            credits[best] -= total
        return best


class Rendezvous:
    """Gives each client a fixed candidate; candidates are known by their index."""

    def __init__(self, keys: Sequence[str], weights: Sequence[int]) -> None:
        self._keys = [key.encode() for key in keys]
        self._weights = tuple(weights)

    @staticmethod
    def score(key: str, weight: int, client: str) -> float:
        """Return the score of one candidate for a client.

        `choose` returns the first candidate with the highest score.
        """
        return _score(blake2b(f"{client} {key}".encode(), digest_size=8).digest(), weight)

    def choose(self, candidates: Iterable[int], client: str) -> int | None:
        """Return the candidate that belongs to `client`; None when there are none."""
        start = blake2b(client.encode() + b" ", digest_size=8)
        best = None
        highest = -math.inf
        for index in candidates:
            digest = start.copy()
            digest.update(self._keys[index])
            score = _score(digest.digest(), self._weights[index])
            if score > highest:
                best = index
                highest = score
        return best


def _score(digest: bytes, weight: int) -> float:
    """Turn a hash into a score, such that each candidate wins in proportion to its weight."""
    share = (int.from_bytes(digest, "big") + 0.5) / 2**64  # between 0 and 1, never either
    return -weight / math.log(share)
