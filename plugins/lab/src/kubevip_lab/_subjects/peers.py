"""The other products (peers) that `kubevip lab failover --against` can test with the same faults as kubevip."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_lab._subjects.keepalived import (
    ADVERT_SECONDS,
    DEFAULT_SECONDS,
    USUAL_SECONDS,
    find_keepalived,
    prepare_keepalived,
)
from kubevip_lab._subjects.kube_vip import find_kube_vip, prepare_kube_vip

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from kubevip_lab._network.lab import Plan
    from kubevip_lab._network.network import Network
    from kubevip_lab._network.subject import Subject


@frozen(kw_only=True)
class Peer:
    """Another product to compare kubevip with.

    `find` returns the path of its program, or raises `NotPermittedError`. `prepare` receives the network, the plan, a
    directory and, if `needs_api`, the kubeconfig of a running API server. `cannot` lists the faults that do not apply
    to the product. `min_timeout_seconds` is how long its failover may take.
    """

    find: Callable[[], str]
    prepare: Callable[[Network, Plan, Path, Path | None], Subject]
    needs_api: bool = False
    cannot: frozenset[str] = frozenset({"move", "nginx"})
    min_timeout_seconds: float = 0.0


PEERS: Mapping[str, Peer] = {
    "keepalived": Peer(
        find=find_keepalived,
        prepare=lambda network, plan, directory, _: prepare_keepalived(
            network, plan, directory, USUAL_SECONDS if plan.uses_vrrp else ADVERT_SECONDS
        ),
    ),
    "keepalived-1s": Peer(
        find=find_keepalived,
        prepare=lambda network, plan, directory, _: prepare_keepalived(network, plan, directory, DEFAULT_SECONDS),
    ),
    "kube-vip": Peer(find=find_kube_vip, prepare=prepare_kube_vip, needs_api=True, min_timeout_seconds=60.0),
}
"""By name, as in `plugin.PEER_NAMES`."""
