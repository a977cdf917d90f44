"""The two balancing algorithms: smooth weighted round robin, and rendezvous hashing for sticky sessions.

The *candidates* are backends. The workers of the proxies tcp and http, and the proxy nft, choose with these classes.

Round robin: at each choice, every candidate's credit grows by its weight. The candidate with the highest credit is
chosen, and its credit is reduced by the sum of all weights. So each candidate is chosen in proportion to its weight,
and the choices of a heavy candidate are spread over the cycle.

Rendezvous hashing (Thaler and Ravishankar, 1998): each pair of client and candidate is hashed to a score, and the
highest score wins. It needs no state, so all workers and nodes make the same choice. When a candidate is added or
removed, only the clients of that candidate move.

A client has to reach the same machine on every port, so the hash covers the machine and not the port. For several
candidates on one machine, think of a race in which the inverse of a score is a finishing time, exponentially
distributed with the weight as its rate. The machine, with the sum of the weights, decides when its first candidate
finishes. The candidates' own hashes decide which that is, and how far the others are behind. That distribution has no
memory, so each candidate still wins in proportion to its weight, whichever others are down. The price is that adding or
removing a candidate also moves some clients of its machine's other candidates.
"""

from __future__ import annotations

import math
from hashlib import blake2b
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence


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
        self._keys = tuple(keys)
        self._weights = tuple(weights)

    @staticmethod
    def score(key: str, weight: int, client: str) -> float:
        """Return the score of one candidate for a client.

        `choose` returns the first candidate with the highest score.
        """
        return _score(blake2b(f"{client} {key}".encode(), digest_size=8).digest(), weight)

    def choose(self, candidates: Iterable[int], client: str) -> int | None:
        """Return the candidate that belongs to `client`; None when there are none."""
        return max(candidates, key=lambda it: self.score(self._keys[it], self._weights[it], client), default=None)


class MachineRendezvous:
    """Gives each client a fixed machine, and a fixed candidate on it; candidates are known by their index.

    :param weights: 0 for a drained candidate, which must not be chosen. It counts like the heaviest candidate of its
        machine, so that draining one of several equal candidates moves only its own clients.
    :param machines: the machine of each candidate.
    """

    def __init__(self, keys: Sequence[str], weights: Sequence[int], machines: Sequence[str]) -> None:
        self._keys = tuple(keys)
        self._weights = tuple(weights)
        self._machines = tuple(machines)
        self._on_machine: dict[str, list[int]] = {}
        for index, machine in enumerate(self._machines):
            self._on_machine.setdefault(machine, []).append(index)

    def choose(self, candidates: Iterable[int], client: str, among: Callable[[str], bool] | None = None) -> int | None:
        """Return the candidate that belongs to `client`; None when there are none.

        :param among: returns whether a key belongs to the client's route. Other keys do not affect the choice.
        """
        scores: dict[int, float] = {}
        best = None
        highest = -math.inf
        for index in candidates:
            machine = self._machines[index]
            if len(self._on_machine[machine]) == 1:
                scores[index] = Rendezvous.score(machine, self._weights[index], client)
            elif index not in scores:
                scores |= self._score_candidates(machine, client, among)
            if scores[index] > highest:
                best = index
                highest = scores[index]
        return best

    def _score_candidates(self, machine: str, client: str, among: Callable[[str], bool] | None) -> dict[int, float]:
        """Return the scores of the candidates on one machine, by their index."""
        indexes = [index for index in self._on_machine[machine] if among is None or among(self._keys[index])]
        weights = self.weigh_drained({index: self._weights[index] for index in indexes})
        scores = {index: Rendezvous.score(self._keys[index], weight, client) for index, weight in weights.items()}
        delay = self.find_delay(Rendezvous.score(machine, sum(weights.values()), client), scores.values())
        return {index: self.add_delay(score, delay) for index, score in scores.items()}

    # The steps are separate, because the proxy nft caches their results.

    @staticmethod
    def weigh_drained(weights: Mapping[int, int]) -> dict[int, int]:
        """Return the weights of one machine's candidates, with the highest weight instead of each 0."""
        heaviest = max(weights.values())
        return {candidate: weight or heaviest for candidate, weight in weights.items()}

    @staticmethod
    def find_delay(machine_score: float, scores: Iterable[float]) -> float:
        """Return the time to add, so that a machine's best candidate gets the score of the whole machine."""
        return 1 / machine_score - 1 / max(scores)

    @staticmethod
    def add_delay(score: float, delay: float) -> float:
        """Return the score of a candidate that finishes later by `delay`."""
        return 1 / (1 / score + delay)


def _score(digest: bytes, weight: int) -> float:
    """Turn a hash into a score, such that each candidate wins in proportion to its weight."""
    share = (int.from_bytes(digest, "big") + 0.5) / 2**64  # between 0 and 1, never either
    return -weight / math.log(share)
