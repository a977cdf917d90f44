"""Tracks the backends that an operator has drained with `kubevip backend`, and replicates them between nodes.

A drained backend gets no new connections. The state is a counter for each backend that only grows, so nodes can merge
their states in any order. The core owns one `DrainedBackends`, and plugins carry its text to the other nodes.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, cast

from anyio import Event, sleep

from kubevip._contract.toolbox.latest import Latest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping

#: This many backends are remembered; enabled backends are forgotten first.
MAX_BACKENDS = 2000
MAX_NAME_LENGTH = 260

#: The minimum time between two writes to a store.
WRITE_SECONDS = 0.5


class DrainedBackends:
    """Counts how often `kubevip backend` has drained or enabled each backend; an odd count means drained.

    When two nodes have different counts for a backend, the higher count is the newer one. The nodes therefore agree
    without a leader or a clock. For example, n1 drains a backend (count 1), and n2 later enables it (count 2).
    Whichever message n3 receives first, n3 ends with the count 2, which means enabled.

    The same counts record the active backend of a load balancer that uses one backend at a time: see `activate`.

    An election plugin copies the counts between the nodes, in one of two ways:
    - If its nodes exchange messages, the election sends `text` (all counts as JSON) to the other nodes, passes the
      texts that it receives to `merge`, and sets `is_shared` to True.
    - If its nodes share a store, the election calls `keep_in`.
    """

    def __init__(self) -> None:
        self.text: Latest[str] = Latest("")
        """All counts as JSON; "" while there is none. Nodes with the same counts have the same text."""
        self.names: frozenset[str] = frozenset()
        """The drained backends, as `str(Backend)` names them."""
        self.active: Mapping[str, str] = {}
        """The backend that was last passed to `activate` on any node, by the key of its load balancer."""
        self.is_shared = False  # whether a plugin replicates the counts
        self._counts: Mapping[str, int] = {}

    def change(self, names: Collection[str], *, is_drained: bool) -> None:
        """Drain or enable backends."""
        self._raise_counts(
            {name: self._counts.get(name, 0) + 1 for name in names if (name in self.names) != is_drained}
        )

    def activate(self, backends: Mapping[str, str]) -> None:
        """Record the active backend of some load balancers, each of which has a short key without spaces.

        A record is the count of "KEY BACKEND", and the highest count of a key wins. These counts are even, so that a
        version that knows only drained backends passes them on, and otherwise ignores them.
        """
        newer: dict[str, int] = {}
        for key, backend in backends.items():
            newer[f"{key} {backend}"] = self._counts.get(f"{key} {self.active.get(key)}", 0) + 2
        self._raise_counts(newer)

    def merge(self, text: str) -> None:
        """Take the newer counts from another node's `text`; ignore malformed entries."""
        if text and text != self.text.value:
            with suppress(ValueError, RecursionError):
                self._raise_counts(_read_counts(json.loads(text)))

    async def keep_in(self, stored: Latest[str | None], write: Callable[[str], Awaitable[object]]) -> None:
        """Keep this node's counts in sync with a store that all nodes share, until cancelled.

        If `write` raises an exception, `keep_in` passes the exception on to its caller.

        :param stored: the text that is currently in the store. It is "" if the store has no text, and None while the
            content of the store is not known.
        :param write: a function that replaces the text in the store. The function needs no lock against other nodes: if
            one node overwrites the changes of another, `keep_in` on that other node notices the loss and writes the
            changes again.
        """
        self.is_shared = True
        changed = Event()

        def wake(_: object) -> None:
            changed.set()  # the loop's current event: an anyio event cannot be cleared, so each round makes a new one

        stops = [cell.follow(wake) for cell in (stored, self.text)]
        try:
            while True:
                changed = Event()
                self.merge(stored.value or "")
                if self.text.value and stored.value not in (None, self.text.value):
                    await write(self.text.value)
                    await sleep(WRITE_SECONDS)
                else:
                    await changed.wait()
        finally:
            for stop in stops:
                stop()

    def _raise_counts(self, others: Mapping[str, int]) -> None:
        """Keep the higher count of each backend, and publish the result if it has changed."""
        newer = {name: count for name, count in others.items() if count > self._counts.get(name, 0)}
        counts = {**self._counts, **newer}
        drained_first = sorted(counts, key=lambda name: (counts[name] % 2 == 0, name))
        kept = {name: counts[name] for name in drained_first[:MAX_BACKENDS]}
        if kept != self._counts:
            self.names = frozenset(name for name, count in kept.items() if count % 2)
            records = sorted((count, name.partition(" ")) for name, count in kept.items() if " " in name)
            self.active = {key: backend for _, (key, _, backend) in records}
            self._counts = kept
            self.text.set(json.dumps(kept, separators=(",", ":")))


def _read_counts(data: object) -> dict[str, int]:
    items = cast("dict[str, object]", data).items() if isinstance(data, dict) else ()
    return {name: it for name, it in items if type(it) is int and it < 2**53 and len(name) <= MAX_NAME_LENGTH}
