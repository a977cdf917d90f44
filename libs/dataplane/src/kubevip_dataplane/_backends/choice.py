"""Chooses among candidates: by smooth weighted round robin, or always the same one for a client.

Round robin: in each turn every candidate gains its weight; the one with most credit is chosen and pays the sum of all
that took part. Over a whole cycle each is chosen as often as its weight says, and the turns of a heavy one are spread,
not bunched.

Rendezvous (Thaler and Ravishankar, 1998): client and candidate together make a number, and the candidate with the
highest wins. Nothing has to be remembered, so all workers and all nodes choose alike; when a candidate comes or goes,
only the clients that it wins or had move.
"""

from __future__ import annotations

import math
from hashlib import blake2b
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence


class RoundRobin:
    """Takes turns among `len(weights)` candidates, known by their index."""

    def __init__(self, weights: Sequence[int]) -> None:
        if any(weight < 1 for weight in weights):
            raise ValueError("a weight is at least 1")
        self.weights: list[float] = [*weights]
        """The weights; they may be changed at any time."""
        self._credits = [0.0] * len(weights)

    def choose(self, candidates: Iterable[int]) -> int | None:
        """Return the next of `candidates`; None when there are none. The lowest index wins a tie."""
        credits, weights = self._credits, self.weights
        best, most, total = None, 0.0, 0.0
        for index in candidates:
            weight = weights[index]
            total += weight
            credits[index] = credit = credits[index] + weight
            if best is None or credit > most:
                best, most = index, credit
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
        """Return the number of one candidate for a client; `choose` returns the first candidate with the highest."""
        return _score(blake2b(f"{client} {key}".encode(), digest_size=8).digest(), weight)

    def choose(self, candidates: Iterable[int], client: str) -> int | None:
        """Return the candidate that belongs to `client`; None when there are none."""
        start = blake2b(client.encode() + b" ", digest_size=8)
        best, most = None, -math.inf
        for index in candidates:
            digest = start.copy()
            digest.update(self._keys[index])
            score = _score(digest.digest(), self._weights[index])
            if score > most:
                best, most = index, score
        return best


def _score(digest: bytes, weight: int) -> float:
    share = (int.from_bytes(digest, "big") + 0.5) / 2**64  # between 0 and 1, never either
    return -weight / math.log(share)  # so that each wins as often as its weight says
