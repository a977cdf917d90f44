"""Runs the cloud provider, the controller that gives Kubernetes Services of type LoadBalancer their addresses.

It runs as an agent. Each round has these steps:

- `View` watches the cluster, and passes each change to the `Allocator`.
- The `Allocator` decides on a batch of Services. Each decision is an `Outcome`.
- `Reservations` records the new addresses in one ConfigMap. If another cloud provider has written that ConfigMap
  meanwhile, the write raises `StaleView`, and this process reads the whole cluster again.
- `ServiceWriter` patches the Services.

If configured, `Lists` also records each namespace's addresses in a ConfigMap of that namespace, called its list.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, Event, create_task_group, current_time, sleep

from kubevip import Backoff, Health, Level, Severity
from kubevip_cloud_provider._allocation.allocator import Allocator
from kubevip_cloud_provider._cluster.lists import Lists
from kubevip_cloud_provider._cluster.reservations import Reservations, StaleView
from kubevip_cloud_provider._cluster.service_writer import ServiceWriter
from kubevip_cloud_provider._cluster.view import View
from kubevip_k8s import ApiError, EventWriter, Notice, Retries, fields, may_concern_one_object

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping
    from random import Random

    from anyio import CancelScope

    from kubevip import Problem
    from kubevip_cloud_provider._allocation.allocator import Outcome
    from kubevip_cloud_provider._config import CloudProviderConfig
    from kubevip_k8s import Api, Key

log = logging.getLogger("kubevip.cloud-provider")

CONTROLLER = "kubevip.io/cloud-provider"
#: The number of Services in one batch. A batch reserves its addresses with one request.
MAX_AT_ONCE = 50
#: This many Services are written to at a time.
MAX_REQUESTS = 10
#: Changes that come together are decided on together.
GATHER_SECONDS = 0.02
#: The interval of work that can wait: lists of namespaces, and Services that had changed when they were written to.
CATCH_UP_SECONDS = 1.0
FIRST_PAUSE_SECONDS = 0.5
MAX_PAUSE_SECONDS = 30.0
HEALTH_SECONDS = 1.0

#: How often to check whether this process has replaced a kube-vip as the announcer of the Services.
KUBE_VIP_SECONDS = 10.0


class CloudProvider:
    """Allocates addresses to Services. Several providers may safely run at once, but a single one is more efficient.

    :param node: the node that is named in Events.
    :param status: returns the status of this process, which shows whether the process announces Services itself.
    """

    def __init__(
        self,
        api: Api,
        config: CloudProviderConfig,
        *,
        node: str,
        rng: Random,
        status: Callable[[], Awaitable[Mapping[str, object]]] | None = None,
    ) -> None:
        self._api = api
        self._config = config
        self._rng = rng
        self._status = status
        self._events = EventWriter(api, controller=CONTROLLER, node=node)
        self._reservations = Reservations(api, config.namespace)
        self._services = ServiceWriter(api, self._events)
        self._allocator = Allocator()
        self._view: View | None = None
        self._failure = ""  # the last API error that affected all Services
        self._outdated: set[Key] = set()  # Services that changed during our write, and need a new decision
        self._retries = Retries(rng)  # schedules new attempts for Services whose write was refused
        self._postponed: dict[Key, Outcome] = {}  # the newest decision for each Service in `_retries`

    @property
    def problem(self) -> str:
        """Why Services may be waiting for the API; "" if the API works."""
        return self._failure or (self._view.problem if self._view is not None else "")

    def status(self) -> Mapping[str, object]:
        """Return the agent's fields for `kubevip status`."""
        allocator = self._allocator
        return {
            "pools": len(allocator.pools.pools),
            "services": sum(bool(claim.given) for claim in allocator.claims.values()),
            "waiting": len(allocator.problems),
            "problem": self.problem,
            "problems": [*map(str, allocator.pools.problems), *self._retries.problems],
        }

    async def run(self, report: Callable[[Health], None]) -> None:
        """Give addresses, until cancelled."""
        backoff = Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS)
        async with create_task_group() as tg:
            tg.start_soon(self._events.run)
            tg.start_soon(self._report, report)
            while True:
                try:
                    reserved = await self._reservations.read()
                except ApiError as error:
                    self._note_failure(error)
                    await sleep(backoff.next(self._rng.random()))
                    continue
                backoff.reset()
                self._services.annotates = await self._annotates()
                self._allocator = Allocator(reserved)
                why = await self._serve(self._allocator)
                log.info("reading all Services again: %s", why)
                await sleep(FIRST_PAUSE_SECONDS * self._rng.random())

    async def _annotates(self) -> bool:
        """Return whether to write the allocated addresses into kube-vip's annotation as well.

        During a migration, kube-vip may still announce the Services, and it reads their addresses only from there.
        """
        if self._config.annotate is not None or self._status is None:
            return bool(self._config.annotate)
        services = fields.objects(await self._status(), "services")
        sources = [it for it in services if (it.get("kind"), it.get("provider")) == ("source", "k8s")]
        # A source without `detail` has not opened yet, so it may still have to wait for a kube-vip.
        return all(fields.inner(it, "detail").get("waits_for_kube_vip", not it.get("detail")) for it in sources)

    async def _cancel_when_kube_vip_is_gone(self, serving: CancelScope) -> None:
        """Cancel `serving` when the annotations are no longer needed: this process announces the Services now."""
        while await self._annotates():
            await sleep(KUBE_VIP_SECONDS)
        serving.cancel()

    async def _serve(self, allocator: Allocator) -> str:
        """Allocate addresses until all Services have to be read again. Return the reason."""
        view = self._view = View(self._api, self._config, allocator, self._rng)
        lists = Lists(self._api, view, allocator)
        self._retries = Retries(self._rng)
        self._postponed = {}
        why = "no kube-vip needs its annotations any more"
        async with create_task_group() as tg:
            if self._services.annotates and self._config.annotate is None:
                tg.start_soon(self._cancel_when_kube_vip_is_gone, tg.cancel_scope)
            tg.start_soon(view.run)
            tg.start_soon(self._retries.run, partial(self._write_again, lists))
            tg.start_soon(self._catch_up, view, lists, allocator)
            try:
                await self._allocate_forever(view, lists, allocator)
            except StaleView as error:
                why = str(error)
            tg.cancel_scope.cancel()
        return why

    async def _allocate_forever(self, view: View, lists: Lists, allocator: Allocator) -> None:
        """Decide and write after each change.

        :raises StaleView: another provider gives addresses, too.
        """
        backoff = Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS)
        while True:
            await view.changed.wait()
            await sleep(GATHER_SECONDS)
            view.changed = Event()
            while view.is_loaded and (outcomes := allocator.settle(MAX_AT_ONCE)):
                try:
                    if allocator.has_new_reservations:
                        await self._reservations.write(allocator.reserved)
                        allocator.has_new_reservations = False
                    await self._unlist_deleted(view, lists)
                    await self._write(outcomes, lists)
                except ApiError as error:
                    self._note_failure(error)
                    for outcome in outcomes:
                        allocator.reconsider(outcome.claim.key)
                    await sleep(backoff.next(self._rng.random()))
                else:
                    self._note_failure(None)
                    backoff.reset()

    async def _unlist_deleted(self, view: View, lists: Lists) -> None:
        """Remove deleted Services from the lists before their addresses are reused.

        Otherwise two namespaces would hold the same address.

        :raises ApiError: the server fails for all lists.
        """
        while self._config.entries and view.lists_with_freed_address:
            namespace = view.lists_with_freed_address.pop()
            try:
                await lists.write(namespace)
            except ApiError as error:
                if not may_concern_one_object(error):  # else one namespace would stop all; `_catch_up` tries again
                    view.lists_with_freed_address.add(namespace)
                    raise

    async def _write(self, outcomes: list[Outcome], lists: Lists) -> None:
        """Write the outcomes. A Service that the server refuses is left to the retries.

        :raises ApiError: the server fails for all Services; some outcomes may be written.
        """
        limiter = CapacityLimiter(MAX_REQUESTS)
        errors: list[ApiError] = []

        async def write(outcome: Outcome) -> None:
            async with limiter:
                try:
                    await self._write_one(outcome, lists)
                except ApiError as error:
                    if not may_concern_one_object(error):
                        errors.append(error)
                        return
                    self._services.report_refusal(outcome, error)
                    self._postponed[outcome.claim.key] = outcome
                    self._retries.add(outcome.claim.key, error)

        async with create_task_group() as tg:
            for outcome in outcomes:
                if outcome.claim.key in self._retries:
                    self._postponed[outcome.claim.key] = outcome
                else:
                    tg.start_soon(write, outcome)
        if errors:
            raise errors[0]

    async def _write_again(self, lists: Lists, key: Key) -> None:
        """Retry a refused write. If a newer decision arrived during the write, have the Service decided again."""
        outcome = self._postponed[key]
        await self._write_one(outcome, lists)
        if self._postponed.pop(key) is not outcome:
            self._outdated.add(key)

    async def _write_one(self, outcome: Outcome, lists: Lists) -> None:
        claim = outcome.claim
        if self._config.entries and claim.given and outcome.addresses != claim.given:
            # Remove the old address from the list before it is freed, or two namespaces could list the same address.
            await lists.write(claim.namespace)
        if not await self._services.write(outcome):
            self._outdated.add(claim.key)

    async def _catch_up(self, view: View, lists: Lists, allocator: Allocator) -> None:
        """Retry the Services whose write had a conflict, and write the namespaces' lists that are out of date."""
        while True:
            await sleep(CATCH_UP_SECONDS)
            if allocator.retry_skipped(current_time()):
                view.changed.set()
            while self._outdated:
                allocator.reconsider(self._outdated.pop())
                view.changed.set()
            for namespace in tuple(view.outdated_lists) if self._config.entries and view.is_loaded else ():
                view.outdated_lists.discard(namespace)
                try:
                    await lists.write(namespace)
                except ApiError as error:
                    log.debug("list of namespace %s: %s", namespace, error)
                    view.outdated_lists.add(namespace)

    def _note_failure(self, error: ApiError | None) -> None:
        if error is not None and str(error) != self._failure:
            log.warning("cannot give addresses: %s", error)
        self._failure = str(error) if error is not None else ""

    async def _report(self, report: Callable[[Health], None]) -> None:
        """Report each change of the agent's health, and new problems of the pools."""
        reported = Health()
        problems = frozenset[str]()
        while True:
            await sleep(HEALTH_SECONDS)
            health = Health(level=Level.DEGRADED, reason=self.problem) if self.problem else Health()
            if health != reported:
                report(health)
                reported = health
            now = {str(problem): problem for problem in self._allocator.pools.problems}
            for line in sorted(now.keys() - problems):
                self._report_problem(now[line])
            problems = frozenset(now)

    def _report_problem(self, problem: Problem) -> None:
        """Log a problem of the pools, and send it as an Event about its object."""
        log.warning("%s", problem)
        about = self._allocator.pools.objects.get(owner := problem.place.file)
        if about is not None:
            reason = "Ignored" if problem.severity is Severity.WARNING else "Refused"
            note = str(problem).removeprefix(f"{owner}: ")
            self._events.send(Notice(about=about, kind=fields.text(about, "kind"), reason=reason, note=note))
