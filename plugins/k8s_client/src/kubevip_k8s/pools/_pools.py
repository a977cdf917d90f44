"""The pools of a cluster, and which of them the Services of a namespace have."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip import Problem
    from kubevip_k8s.pools._ranges import AddressRange, Network

#: In a key, this word stands for all namespaces without a key of their own.
GLOBAL = "global"


@frozen(kw_only=True)
class Pool:
    """One key of the ConfigMap, "cidr-shop".

    `ranges` are the addresses that belong to it, and `usable` those that Services may have, which are fewer where the
    ends of networks are skipped. Both are in ascending order, IPv4 first, and without overlaps. A pool of which nothing
    could be read has none, so that a typing error gives nobody an address of another pool.
    """

    key: str
    ranges: tuple[AddressRange, ...]
    usable: tuple[AddressRange, ...]

    @property
    def namespace(self) -> str:
        """The pool's namespace; "global" for all namespaces without a pool of their own."""
        return self.key.partition("-")[2]

    @property
    def networks(self) -> tuple[Network, ...]:
        """`ranges` as the fewest networks, as packet filters have them."""
        return tuple(network for found in self.ranges for network in found.networks)


@frozen(kw_only=True)
class Pools:
    """The pools and settings in the ConfigMap.

    `pools` are in the order of their keys. `sharing` and `interfaces` are by namespace, "global" for the rest.
    `is_descending`: the highest free address is given first. `problems` are the invalid entries, which are left out,
    and warnings.
    """

    pools: Mapping[str, Pool] = field(factory=dict[str, "Pool"])
    is_descending: bool = False
    sharing: Mapping[str, bool] = field(factory=dict[str, bool])
    interfaces: Mapping[str, str] = field(factory=dict[str, str])
    problems: tuple[Problem, ...] = field(default=(), eq=False)

    def pool_of(self, namespace: str) -> Pool | None:
        """Return the pool of the Services of a namespace; None: there is none, and they get no address."""
        return next((self.pools[key] for key in keys_of(namespace) if key in self.pools), None)

    def is_shared(self, namespace: str) -> bool:
        """Return whether Services of a namespace may share addresses with others whose ports differ."""
        return self.sharing.get(namespace, self.sharing.get(GLOBAL, False))

    def interface_of(self, namespace: str) -> str:
        """Return the device that the addresses of a namespace are meant for, "" where none is named."""
        return self.interfaces.get(namespace, self.interfaces.get(GLOBAL, ""))


def keys_of(namespace: str) -> tuple[str, ...]:
    """Return the keys that the pool of a namespace may have; the first that is there counts, as with kube-vip."""
    return (f"cidr-{namespace}", f"cidr-{GLOBAL}", f"range-{namespace}", f"range-{GLOBAL}")
