"""Watches the cluster's Services, Nodes and address pools, and passes each change to the allocator.

The allocator decides which Service gets which address; it sees each Service as a `Claim`. A `Reflector` keeps a local
copy of one kind of object up to date. A namespace's "list" is the optional ConfigMap `plndr`, in which the cloud
provider records the addresses of that namespace's Services.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from anyio import Event, create_task_group, current_time, sleep_forever
from anyio.lowlevel import checkpoint
from attrs import evolve

from kubevip import Latest
from kubevip_cloud_provider._allocation import entries
from kubevip_cloud_provider._allocation.claim import Claim, read_addresses, read_claim
from kubevip_k8s import (
    CONFIG_MAPS,
    NODES,
    SERVICES,
    ChangeKind,
    PoolMaps,
    Reflector,
    as_mapping,
    as_text,
    fields,
)

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from random import Random

    from kubevip import IPAddress
    from kubevip_cloud_provider._allocation.allocator import Allocator
    from kubevip_cloud_provider._config import CloudProviderConfig
    from kubevip_k8s import Api, Change, JsonObject, Key
    from kubevip_k8s.pools import Pools

#: This many Services are loaded in one go, about a millisecond of work; then other tasks run.
SLICE = 50
#: An address that another machine answers for is skipped for this long.
SKIP_SECONDS = 300.0


class View:
    """Cached copies of the objects that the allocator needs. The allocator gets all objects first, then each change.

    Every change sets `changed`; the task that waits for it replaces it with a new event.
    """

    def __init__(self, api: Api, config: CloudProviderConfig, allocator: Allocator, rng: Random) -> None:
        self.changed = Event()
        self.outdated_lists: set[str] = set()
        """The namespaces whose list may have to be written again."""
        self.lists_with_freed_address: set[str] = set()
        """The namespaces whose list may still contain the address of a deleted Service."""
        self._config = config
        self._allocator = allocator
        self.is_loaded = False
        """Whether the allocator has all objects."""
        self._passes_changes = False  # true from the start of `_load_all` on; earlier changes need not be passed on
        self._listed_before: dict[str, tuple[IPAddress, ...]] = {}
        self._services = Reflector(api, SERVICES, keep=partial(read_claim, rules=config.rules), rng=rng)
        self._nodes = Reflector(api, NODES, keep=_addresses_of_node, rng=rng)
        self._pool_maps = PoolMaps(api, config, rng)
        self._has_pools = Latest(False)
        # optional, because manifests allow access to the lists only on request
        self._lists = Reflector(
            api,
            CONFIG_MAPS,
            keep=_kept_config_map,
            rng=rng,
            field_selector=f"metadata.name={entries.NAME}",
            is_optional=True,
        )

    @property
    def problem(self) -> str:
        """The reason why the copies may be old; "" if they are current."""
        return self._services.problem or self._nodes.problem or self._pool_maps.problem or self._lists.problem

    @property
    def lists(self) -> Mapping[Key, JsonObject]:
        """The ConfigMaps that list the addresses of their namespace."""
        return self._lists.objects

    async def run(self) -> None:
        """Follow the cluster, until cancelled."""
        async with create_task_group() as tg:
            tg.start_soon(self._services.run, self._on_services)
            tg.start_soon(self._nodes.run, self._on_nodes)
            tg.start_soon(self._pool_maps.run, self._on_pools)
            if self._config.entries:
                tg.start_soon(self._lists.run, self._on_lists)
                await self._lists.synced.wait_until(bool)
            for is_known in (self._services.synced, self._nodes.synced, self._has_pools):
                await is_known.wait_until(bool)
            await self._load_all()
            await sleep_forever()

    async def _load_all(self) -> None:
        """Give the allocator all objects before its first decision, and each change from now on."""
        self._passes_changes = True
        for config_map in self.lists.values():
            self._listed_before |= entries.addresses_in(config_map)
        for (_, name), addresses in self._nodes.objects.items():
            self._allocator.set_node(name, addresses)
        for at, key in enumerate(tuple(self._services.objects)):
            claim = self._services.objects.get(key)
            if claim is not None:  # else it was deleted meanwhile
                self._set_claim(key, claim)
            if at % SLICE == SLICE - 1:
                await checkpoint()
        self.is_loaded = True
        self.outdated_lists.update(namespace for namespace, _ in self.lists)
        self.lists_with_freed_address |= self.outdated_lists
        self.changed.set()

    def _set_claim(self, key: Key, claim: Claim) -> None:
        """Pass on a Service's claim, with the addresses that an earlier cloud provider wrote only into the list."""
        if claim.given:
            self._listed_before.pop(claim.uid, None)
        elif before := self._listed_before.get(claim.uid):
            claim = evolve(claim, listed_before=before)
        if claim.in_use and claim.interface not in ("", "auto", self._allocator.pools.interface_of(claim.namespace)):
            # Ignore a conflict on an interface that the user chose: a Pod there could answer for the whole pool.
            claim = evolve(claim, in_use=())
        for address in claim.in_use:
            self._allocator.skip_address(address, until=current_time() + SKIP_SECONDS)
        self._allocator.set_claim(key, claim)
        if claim.is_ours or claim.given:
            self.outdated_lists.add(claim.namespace)

    def _on_services(self, changes: Sequence[Change[Claim]]) -> None:
        for change in changes if self._passes_changes else ():
            if change.kind is ChangeKind.DELETED:
                self._allocator.set_claim(change.key, None)
                self.outdated_lists.add(change.key[0])
                if change.object.current:
                    self.lists_with_freed_address.add(change.key[0])
            else:
                self._set_claim(change.key, change.object)
        self.changed.set()

    def _on_nodes(self, changes: Sequence[Change[tuple[IPAddress, ...]]]) -> None:
        for change in changes if self._passes_changes else ():
            addresses = () if change.kind is ChangeKind.DELETED else change.object
            self._allocator.set_node(change.key[1], addresses)
        self.changed.set()

    def _on_pools(self, pools: Pools) -> None:
        self._allocator.set_pools(pools)
        self._has_pools.set(True)
        self.changed.set()

    def _on_lists(self, changes: Sequence[Change[JsonObject]]) -> None:
        if self._passes_changes:
            self.outdated_lists.update(change.key[0] for change in changes)


def _addresses_of_node(node: JsonObject) -> tuple[IPAddress, ...]:
    """Return the IP addresses that a Node reports; its host names are skipped."""
    addresses = fields.objects(node, "status", "addresses")
    return tuple(read_addresses(as_text(it.get("address")) for it in addresses))


def _kept_config_map(config_map: JsonObject) -> JsonObject:
    metadata = as_mapping(config_map.get("metadata"))
    kept = {key: metadata.get(key) for key in ("namespace", "name", "uid", "resourceVersion")}
    return {"metadata": kept, "data": config_map.get("data")}
