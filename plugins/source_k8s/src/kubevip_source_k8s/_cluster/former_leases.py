"""Takes over the Leases by which addresses were held before the nodes elected among themselves."""

from __future__ import annotations

import logging
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any

from anyio import Event, create_task_group, current_time, move_on_at

from kubevip_k8s import LEASES, MERGE_PATCH, AlreadyExists, ApiError, Conflict, Invalid, NotFound, Reflector, as_mapping
from kubevip_k8s.leases import SCOPE_LABEL, lease_of_group, micro_time, parse_lease_name, scope_label
from kubevip_source_k8s._cluster.memory import remembering_reflector
from kubevip_source_k8s._objects.quorum.former_lease import FormerLease, kept_lease

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence
    from random import Random

    from kubevip import IPAddress
    from kubevip_k8s import Api, Change, JsonObject
    from kubevip_source_k8s._cluster.memory import Memory

log = logging.getLogger("kubevip.k8s")

REQUEST_SECONDS = 5.0

#: After a lost race the Lease is left alone for this long, unless it changes.
RETRY_SECONDS = 1.0
#: The longest pause after an attempt that the API did not answer, or refused.
TROUBLE_SECONDS = 10.0


class FormerLeases:
    """Takes over the Lease `base`, and the Leases of single addresses if the nodes elected by such.

    :param with_local: whether there may be Leases of single addresses. Each is looked for when its address is wanted.
    :param on_taken: called with the address whose Lease has changed hands; None: the common one.
    """

    def __init__(
        self,
        api: Api,
        base: str,
        *,
        with_local: bool,
        rng: Random,
        memory: Memory | None,
        on_taken: Callable[[IPAddress | None], None],
    ) -> None:
        self._api, self._base, self._rng = api, parse_lease_name(base), rng
        self._memory, self._on_taken = memory, on_taken
        self._leases: dict[str, FormerLease] = {self._base.name: FormerLease()}
        self._addresses: dict[str, IPAddress | None] = {self._base.name: None}
        self._wakeup = Event()
        self._followed: set[Reflector[JsonObject]] = set()
        self._trouble = ""
        follow = partial(remembering_reflector, api, LEASES, kept_lease, rng, memory, self._base.namespace)
        self._shared = follow(field_selector=f"metadata.name={self._base.name}")
        self._local = follow(label_selector=f"{SCOPE_LABEL}={scope_label(self._base)}") if with_local else None

    @property
    def reflectors(self) -> Sequence[Reflector[Any]]:
        """The copies of the Leases."""
        return [self._shared, self._local] if self._local is not None else [self._shared]

    @property
    def is_known(self) -> bool:
        """Whether the holders of the Leases are known, or may not be read."""
        return all(it.synced.value or it.refusal.value for it in self.reflectors)

    @property
    def problem(self) -> str:
        """Why addresses are not held here yet; "" if they may be."""
        waiting = [(name, it.holder) for name, it in self._leases.items() if not it.is_taken]
        if not waiting:
            return ""
        name, holder = waiting[0]
        more = f", and {len(waiting) - 1} more Leases" if len(waiting) > 1 else ""
        if trouble := next((it.refusal.value for it in self.reflectors if it.refusal.value), self._trouble):
            return f"Lease {self._base.namespace}/{name} cannot be taken over{more}: {trouble}"
        who = f"is held by {holder.partition('_')[0]}" if holder else "is about to be taken over"
        return f"Lease {self._base.namespace}/{name} {who}{more}: until then this node holds none of its addresses"

    def may_hold(self, address: IPAddress | None) -> bool:
        """Return whether an address is free of its former Lease for good; None: the addresses of the common Lease."""
        if address is None:
            return self._leases[self._base.name].is_taken
        if not self._leases[self._base.name].is_of_kubevip:
            return False  # kube-vip holds Local addresses by the common Lease, too
        if self._local is None:
            return True  # without the right to such Leases no Pod has used one
        name = lease_of_group(self._base, str(address)).name
        if name not in self._leases:
            self._leases[name], self._addresses[name] = FormerLease(), address
            if self._local.synced.value:
                self._observe_copy(self._local, name)
        return self._leases[name].is_taken

    async def run(self, can_hold: Callable[[], Awaitable[None]], is_allowed: Callable[[], Awaitable[None]]) -> None:
        """Acquire each Lease as soon as it is free, and keep it, until cancelled.

        :param can_hold: returns when this node could hold addresses: until then the old Pods should keep them.
        :param is_allowed: returns while its Node may hold addresses; asked before each Lease.
        """
        async with create_task_group() as tg:
            for each in self.reflectors:
                tg.start_soon(each.run, partial(self._on_changes, each))
            await can_hold()
            while True:
                await is_allowed()
                wakeup, now = self._wakeup, current_time()
                if due := [name for name, lease in self._leases.items() if lease.free_at <= now]:
                    await self._acquire_lease(self._rng.choice(due))  # other nodes take others meanwhile
                    continue
                with move_on_at(min(lease.free_at for lease in self._leases.values())):
                    await wakeup.wait()

    def _on_changes(self, reflector: Reflector[JsonObject], changes: Sequence[Change[JsonObject]]) -> None:
        if not reflector.synced.value:
            return
        names = {change.key[1] for change in changes}
        if reflector not in self._followed:  # the first list: a Lease that it lacks does not exist
            self._followed.add(reflector)
            names |= self._leases.keys()
        for name in names & self._leases.keys():
            if (name == self._base.name) is (reflector is self._shared):
                self._observe_copy(reflector, name)
                if self._memory is not None and self._leases[name].is_taken:
                    self._memory.touch(is_urgent=True)  # save the reflector's copy

    def _observe_copy(self, reflector: Reflector[JsonObject], name: str) -> None:
        self._observe_lease(name, reflector.objects.get((self._base.namespace, name)))

    def _observe_lease(self, name: str, found: JsonObject | None) -> None:
        lease = self._leases[name]
        was_taken, was_of_kubevip = lease.is_taken, lease.is_of_kubevip
        lease.observe(found, current_time())
        if lease.is_taken != was_taken:
            what = (
                "the nodes hold its addresses, which they share out by raft" if lease.is_taken else "somebody took it"
            )
            log.info("Lease %s/%s: %s", self._base.namespace, name, what)
        if (lease.is_taken, lease.is_of_kubevip) != (was_taken, was_of_kubevip):
            self._on_taken(self._addresses[name])
        self._wakeup.set()
        self._wakeup = Event()

    async def _acquire_lease(self, name: str) -> None:
        lease, namespace = self._leases[name], self._base.namespace
        body, version = lease.taken(micro_time(datetime.now(UTC))), lease.version
        try:
            if version:
                method, path, kind = "PATCH", LEASES.path(namespace, name), MERGE_PATCH
            else:
                labels = {} if name == self._base.name else {SCOPE_LABEL: scope_label(self._base)}
                body = {**body, "metadata": {"namespace": namespace, "name": name, "labels": labels}}
                # Unlike a POST, a PUT can be granted by name. Without a version it only creates: else it is Invalid.
                method, path, kind = "PUT", LEASES.path(namespace, name), "application/json"
            made = await self._api.request(method, path, body=body, content_type=kind, timeout_seconds=REQUEST_SECONDS)
        except (AlreadyExists, Conflict, Invalid, NotFound):
            lease.postpone(current_time() + RETRY_SECONDS)  # another node was faster; the watch will show it
        except ApiError as error:
            if str(error) != self._trouble:
                log.warning("cannot take over Lease %s/%s: %s", namespace, name, error)
            self._trouble = str(error)
            lease.postpone(current_time() + TROUBLE_SECONDS * self._rng.uniform(0.5, 1))
        else:
            self._trouble = ""
            if lease.version == version:  # else the watch was faster than the answer, and may know a later holder
                self._observe_lease(name, kept_lease(as_mapping(made)))
