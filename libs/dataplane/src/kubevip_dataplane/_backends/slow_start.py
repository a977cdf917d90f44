"""Slow start: a new or recovered backend gets a small share of its weight at first, so that it can warm up.

`Backends` asks for the current shares while it chooses a backend, so no timer is needed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip_dataplane._backends.target import Target

#: The fraction of its weight that a backend starts with, and the number of steps up to the full weight.
FIRST_SHARE = 0.1
STEPS = 50


class SlowStart:
    """Tracks the backends whose share of their weight is still growing."""

    def __init__(self) -> None:
        self._seconds = 0.0
        self.began_at: dict[Target, float | None] = {}
        """When the slow start of each of these backends began; None: it begins with the next step."""
        self.next_step_at = 0.0
        """When `step` has to be called again."""

    def set_duration(self, seconds: float) -> None:
        """Set how long the share of a backend grows; 0 turns slow start off."""
        self._seconds = seconds
        if not seconds:
            self.began_at = {}

    def begin(self, target: Target) -> None:
        """Give `target` the smallest share, if slow start is on."""
        if self._seconds:
            self.began_at[target] = None
            self.next_step_at = 0.0

    def keep_only(self, targets: Iterable[Target]) -> None:
        """Forget all other backends. The next step is due at once, because the caller has reset the weights."""
        self.began_at = {target: self.began_at[target] for target in targets if target in self.began_at}
        self.next_step_at = 0.0

    def step(self, now: float) -> dict[Target, float]:
        """Return the current share of each backend in slow start, and forget the backends that have reached 1."""
        self.next_step_at = now + self._seconds / STEPS
        shares: dict[Target, float] = {}
        for target, since in tuple(self.began_at.items()):
            if since is None:
                since = self.began_at[target] = now
            shares[target] = min(1.0, max(FIRST_SHARE, (now - since) / self._seconds))
            if shares[target] == 1:
                del self.began_at[target]
        return shares
