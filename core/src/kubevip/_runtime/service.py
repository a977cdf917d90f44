"""The tasks that run long-lived plugin code: `ServiceTask` and `AgentTask`. The reconciler starts them.

A plugin offers providers, such as the election "raft" or the announcer "arp" (which makes addresses reachable). An
instance is a provider with one section of the configuration, and opening it yields a service. `ServiceTask` opens the
instance, puts the service into a `Slot` where other tasks find it, and opens it again after a failure.

`AgentTask` runs an agent on every node, or on the node that leads the agent's group.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Any

from anyio import CancelScope, Event, create_task_group, sleep, sleep_forever
from attrs import evolve

from kubevip._contract.desired import Kind
from kubevip._contract.health import Health, Level
from kubevip._contract.snapshot import ServiceStatus
from kubevip._runtime.supervise import causes, describe_error, is_permanent, supervise
from kubevip.abc import SupportsBatches, SupportsStatus

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from kubevip._contract.calls.host import Host
    from kubevip._contract.desired import AgentItem
    from kubevip._runtime.context import Context
    from kubevip._runtime.leadership.campaign import Campaign
    from kubevip._runtime.resolved import ResolvedInstance
    from kubevip._runtime.slot import Slot
    from kubevip.abc import Agent

logger = logging.getLogger("kubevip.service")

_POLL_SECONDS = 0.01


class ServiceTask:
    """Keeps an instance of a provider open, and publishes it in its slot, until cancelled.

    `settled` is set when the service opened, failed for the first time or ended; `refused` is the error if trying again
    cannot help. `inside(service)` runs while the service is open; by default the task only waits.
    `report_failure(reason)` is called after each failure, and with "" after the last; `failure` keeps the reason.
    """

    def __init__(
        self,
        instance: ResolvedInstance,
        slot: Slot[Any],  # Any: the service type is the provider's own
        host: Host,
        context: Context,
        *,
        inside: Callable[[Any], Awaitable[None]] | None = None,
        report_failure: Callable[[str], None] = lambda reason: None,
    ) -> None:
        self.settled = Event()
        self.refused: BaseException | None = None
        self.failure = ""
        self._instance = instance
        self._slot = slot
        self._report_failure = report_failure
        self._store = context.store
        self._rng = context.rng
        self._inside = inside
        self._handed_over = context.handed_over  # after an upgrade: the state that the previous version left
        self._adopting = context.adopting  # the announcers that took over addresses in that upgrade
        self._host = evolve(host, note_interruption=partial(context.interruptions.note, instance))
        self._apply_config: Callable[[object], bool] | None = None  # of the open service

    def reconfigure(self, instance: ResolvedInstance) -> bool:
        """Offer a changed configuration to the open service; return whether it was applied without a restart."""
        if self._apply_config is None or self.service is None or instance.provider is not self._instance.provider:
            return False
        is_applied = self._apply_config(instance.config)
        if is_applied:
            self._instance = instance
        return is_applied

    def _on_reconfigure(self, apply: Callable[[object], bool]) -> None:
        self._apply_config = apply

    @property
    def service(self) -> Any:
        """The open service, or None. Any: the type is the provider's own."""
        return self._slot.content.value

    @property
    def _label(self) -> str:
        return f"{self._instance.kind.value} {self._instance.name}"

    async def run(self) -> None:
        """Keep the service open until cancelled. All work that uses the service stops before it closes."""
        try:
            await supervise(self._label, self._open, failed=self._failed, rng=self._rng)
        finally:
            if self.failure:
                self._report_failure("")
            self.settled.set()  # wake all waiters: this service will not open any more
            self._store.services.pop((self._instance.kind.value, self._instance.name), None)
            self._store.touch()

    async def _open(self) -> None:
        """Keep the service open. Even after a cancellation, its tasks run until all users of the slot have stopped."""
        scope = CancelScope()
        async with create_task_group() as tg:
            tg.start_soon(self._stay_open, scope)
            try:
                await sleep_forever()  # until cancelled, or it failed
            finally:
                await self._slot.empty()
                scope.cancel()

    async def _stay_open(self, scope: CancelScope) -> None:
        """Open the service, publish it in the slot, and close it when `scope` is cancelled."""
        key = self._instance.kind.value, self._instance.name
        with scope:
            if not self.failure:  # during a retry, the status keeps the problem and its remedy
                self._update_status("opening")
            # After an upgrade the announcers must open first. Otherwise an election could give away an address that no
            # announcer can silence yet.
            while self._instance.kind is Kind.ELECTION and self._has_unopened_announcers():
                await sleep(_POLL_SECONDS)
            self._apply_config = None
            host = evolve(self._host, handed_over=self._handed_over.get(key), on_reconfigure=self._on_reconfigure)
            async with self._instance.provider.open(self._instance.config, host) as service:
                scope.shield = True  # only opening may be cut short
                if self._handed_over.pop(key, None) is not None and isinstance(service, SupportsBatches):
                    self._adopting.append(service)
                logger.debug("%s is open", self._label)
                if self.failure:
                    self._report_failure("")
                self.failure = ""
                self._update_status("open")
                self._slot.put(service)
                self.settled.set()
                try:
                    if self._inside is not None:
                        await self._inside(service)
                    await sleep_forever()
                finally:
                    await self._slot.empty()
                    if service in self._adopting:
                        self._adopting.remove(service)

    def _has_unopened_announcers(self) -> bool:
        """Return whether an announcer of the previous version has not been opened by this version yet."""
        return any(kind == Kind.ANNOUNCER.value for kind, _ in self._handed_over)

    def _failed(self, error: BaseException) -> None:
        if is_permanent(error):
            self.refused = causes(error)[0]
        self._update_status("failed" if self.refused else "waiting", describe_error(error))
        self.failure = f"{self._label}: {describe_error(error)}"
        self._report_failure(self.failure)
        self.settled.set()

    def _update_status(self, state: str, problem: str = "") -> None:
        name = self._instance.name
        kind = self._instance.kind.value
        self._store.services[kind, name] = ServiceStatus(
            kind=kind, name=name, provider=self._instance.provider.name, state=state, problem=problem
        )
        self._store.touch()

    def status(self) -> dict[str, object]:
        """Return the open service's own status; empty while the service is not open."""
        service = self._slot.content.value
        if not isinstance(service, SupportsStatus):
            return {}
        try:
            status = dict(service.status())
            if not self._instance.provider.is_exclusive:
                status["is_exclusive"] = False
            return status
        except Exception as error:  # a plugin's bug must not crash the node, which also calls this on a signal
            logger.exception("%s cannot report its status", self._label)
            return {"problem": describe_error(error)}


class AgentTask:
    """Runs one agent until cancelled. `campaign` belongs to the agent's group; None: the agent runs on every node."""

    def __init__(self, agent: AgentItem, slot: Slot[Agent], campaign: Campaign | None, context: Context) -> None:
        self._agent = agent
        self._slot = slot
        self._campaign = campaign
        self._store = context.store
        self._rng = context.rng

    async def run(self) -> None:
        """Run the agent until cancelled; an agent with a group runs only while this node leads that group."""
        work = partial(self._slot.while_filled, self._work)
        body = work if self._campaign is None else partial(self._campaign.while_leading, lambda tenure: work())
        # The row of the status stays while the agent is open, which outlasts this task. `ServiceTask` removes it.
        await supervise(f"agent {self._agent.name}", body, failed=self._failed, rng=self._rng)

    async def _work(self, agent: Agent) -> None:
        self._report(Health())
        await agent.run(self._report)

    def _failed(self, error: BaseException) -> None:
        self._report(Health(level=Level.FAILED, reason=describe_error(error)))

    def _report(self, health: Health) -> None:
        state = {Level.GOOD: "running", Level.DEGRADED: "degraded", Level.FAILED: "failed"}[health.level]
        opened = self._store.services.get(("agent", self._agent.name))  # `ServiceTask` has written the provider
        provider = self._agent.name if opened is None else opened.provider
        self._store.services["agent", self._agent.name] = ServiceStatus(
            kind="agent", name=self._agent.name, provider=provider, state=state, problem=health.reason
        )
        self._store.touch()
