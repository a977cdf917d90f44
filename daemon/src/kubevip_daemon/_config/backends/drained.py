"""Gives the backends that `kubevip backend` has drained the weight 0, so that they get no new connections."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import evolve

if TYPE_CHECKING:
    from kubevip._contract.desired import Desired, LoadBalancer
    from kubevip._contract.drained import DrainedBackends


class DrainedWeights:
    """A `BackendEditor` that follows `drained`."""

    def __init__(self, drained: DrainedBackends) -> None:
        self.revision = drained.text
        self._drained = drained

    def note_snapshot(self, source: str, desired: Desired) -> None:
        """Do nothing: a backend stays drained whatever the sources publish."""

    def edit(self, balancer: LoadBalancer) -> LoadBalancer:
        """Return `balancer` with the weight 0 for its drained backends."""
        drained = self._drained.names
        if not drained or drained.isdisjoint(map(str, balancer.backends)):
            return balancer
        backends = (evolve(it, weight=0) if str(it) in drained else it for it in balancer.backends)
        return evolve(balancer, backends=tuple(backends))
