"""Chooses the interface for the addresses of a Service, so that an edit of a pool moves no Service that is served.

The provider notes the pool's interface in an annotation of the Service. If a pool gets its first interface, its served
Services get an empty annotation. That tells them from Services whose annotations `kubectl replace` has removed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_cloud_provider._allocation.claim import INTERFACE

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip import IPAddress
    from kubevip_cloud_provider._allocation.claim import Claim
    from kubevip_cloud_provider._allocation.holdings import Holdings
    from kubevip_k8s.fields import Key
    from kubevip_k8s.pools import Pools


class Interfaces:
    """Decides whether a Service follows the interface of its pool, or keeps the one that it has."""

    def __init__(self, holdings: Holdings) -> None:
        self._holdings = holdings
        self._on_any: set[Key] = set()  # the Services with the choice "any interface", and no annotation for it

    def choose(self, claim: Claim, addresses: Sequence[IPAddress], pools: Pools) -> str | None:
        """Return the value for the Service's annotation: "" for any interface, or None if it needs no annotation."""
        of_pool = pools.interface_of(claim.namespace)
        is_kept = claim.interface == of_pool or self._is_fixed(claim) or self._has_fixed_sharer(claim, addresses)
        interface = claim.interface if is_kept else of_pool
        has_pool = bool(pools.open_to(claim.namespace, claim.labels))  # the pools may be applied after kubevip
        if addresses and has_pool and not interface and claim.pool_interface is None:
            self._on_any.add(claim.key)
        else:
            self._on_any.discard(claim.key)
        return interface if interface or of_pool else None

    def forget(self, key: Key) -> None:
        """Forget a Service that is deleted."""
        self._on_any.discard(key)

    def _is_fixed(self, claim: Claim) -> bool:
        if claim.named_interface and INTERFACE not in claim.written:  # its user has chosen it
            return True
        is_chosen = bool(claim.named_interface) or claim.pool_interface is not None or claim.key in self._on_any
        return claim.was_served and is_chosen

    def _has_fixed_sharer(self, claim: Claim, addresses: Sequence[IPAddress]) -> bool:
        """An address has only one interface, so a Service follows its pool only if those that share it can too."""
        sharers = (it for address in addresses for it in self._holdings.services(address).values())
        return any(it.interface == claim.interface and self._is_fixed(it) for it in sharers)
