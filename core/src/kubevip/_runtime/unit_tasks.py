"""Gives the six kinds of unit one interface, `UnitTask`, so that the reconciler treats them all alike.

A unit is anything that runs in its own task (`plan.py`): a service, the candidacy for a group, a health check, a
virtual IP, a listener without a virtual IP, or an agent. A service is one configured plugin, such as an announcer or a
proxy.

Each subclass connects a unit to the code that does its work, and to the state that it shares with other units.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from anyio import CancelScope, Event
from attrs import evolve

from kubevip._contract.desired import AgentItem, Kind, LoadBalancer
from kubevip._contract.health import Health, Level
from kubevip._contract.toolbox.latest import Latest
from kubevip._runtime.address_mover import AddressMover
from kubevip._runtime.bound_listeners import BoundListener
from kubevip._runtime.leadership.fitness import TOTAL_LOSS
from kubevip._runtime.leadership.group import GroupStates, GroupTask
from kubevip._runtime.leadership.node_check import NodeCheckTask
from kubevip._runtime.listener import ListenerTask
from kubevip._runtime.plan import CheckUnit, GroupUnit, Units, VipUnit
from kubevip._runtime.reports.listeners import SETTLE_SECONDS
from kubevip._runtime.resolved import ResolvedInstance
from kubevip._runtime.service import AgentTask, ServiceTask
from kubevip._runtime.slot import Slot
from kubevip._runtime.virtual_ip import VirtualIPTask

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from kubevip._contract.calls.host import Host
    from kubevip._runtime.context import Context
    from kubevip._runtime.plan import Unit

    #: Returns the function that uses a service while it is open, if there is one. Any: the service is the plugin's.
    WhileOpen = Callable[[Kind, str], Callable[[Any], Awaitable[None]] | None]

#: How long the connections of unbound listeners may drain when the node stops. This must be shorter than the keeper's
#: timeout for a stop, or the keeper would kill the process and count the stop as failed.
STOP_DRAIN_SECONDS = 5.0

UnitT = TypeVar("UnitT", bound="Unit")


class SharedState:
    """The state through which units find each other.

    A slot holds a service while it is open. A group's state has its campaign, and this node's fitness. Slots, group
    states and the lists of bound listeners are stored by name, and outlive the tasks that use them. Restarting one unit
    therefore restarts no other unit.
    """

    def __init__(self, host: Host, context: Context, while_open: WhileOpen) -> None:
        self.host = host
        self.context = context
        self.while_open = while_open
        self.stop_drain_seconds = STOP_DRAIN_SECONDS
        self.units = Units()
        self.mover = AddressMover(context.queue, context.adopting, context.observers.report_move)
        self.group_states = GroupStates(self.mover)
        self.bound_listeners: dict[str, Latest[tuple[BoundListener, ...]]] = {}  # by virtual IP
        self._slots: defaultdict[tuple[Kind, str], Slot[Any]] = defaultdict(lambda: Slot(context.queue))

        # The tasks that run, and were not asked to stop.
        self.services: dict[tuple[Kind, str], ServiceTask] = {}
        self.candidacies: dict[str, GroupTask] = {}
        self.addresses: dict[VirtualIPTask, None] = {}  # two have the same name while an address is replaced

    def slot(self, kind: Kind, name: str) -> Slot[Any]:
        """Return the slot that holds a service while it is open. Any: each kind of service has its own type."""
        return self._slots[kind, name]


class UnitTask(ABC, Generic[UnitT]):
    """The task that runs one unit. `unit` is the value in effect, and `done` is set when the task has ended.

    After an edit, the reconciler first calls `reconfigure`. If a difference remains, `plan.py` chooses an action:
    - `update`, for example when a virtual IP gets another load balancer;
    - a replacement, when a virtual IP gets another address: `retire` the old task, start the new task,
      `wait_until_serving`, and `stop` the old task;
    - a restart: `stop` the old task, and start the new task.
    A unit that was deleted gets `stop` and `forget`.
    """

    def __init__(self, unit: UnitT, shared: SharedState) -> None:
        self.unit = unit
        self.done = Event()
        self._shared = shared
        self._scope = CancelScope(shield=True)  # only the reconciler knows the order in which to stop

    @abstractmethod
    async def _work(self) -> None:
        """Do the unit's work until cancelled."""

    async def run(self) -> None:
        """Run the unit until `cancel` or `stop` is called."""
        try:
            with self._scope:
                await self._work()
        finally:
            self.done.set()

    async def wait_until_prepared(self) -> None:
        """Return when the unit has done the expensive part of its start, or has failed."""

    def reconfigure(self, unit: UnitT) -> bool:
        """Apply as much of a changed unit as needs no restart; return whether that was the whole change."""
        return False

    def update(self, unit: UnitT) -> None:
        """Apply a change that the plan lists under `update`."""
        raise AssertionError(f"{unit} is never updated in place")

    def retire(self) -> None:
        """Prepare for a replacement: a new task starts the same work before this task stops."""

    async def wait_until_serving(self) -> None:
        """Return when this task does the work of the task that it replaces, or has failed."""

    def cancel(self) -> None:
        """Begin to stop, because the node stops."""
        self._scope.cancel()

    async def stop(self) -> None:
        """Stop, because the configuration has changed; return when a successor may start, even when cancelled."""
        self.cancel()
        with CancelScope(shield=True):
            await self.done.wait()

    def forget(self) -> None:
        """Remove the state that a restart would have kept, because the unit is no longer configured."""


class _Service(UnitTask[ResolvedInstance]):
    """Keeps one configured plugin open."""

    def __init__(self, unit: ResolvedInstance, shared: SharedState) -> None:
        super().__init__(unit, shared)
        self._task = ServiceTask(
            unit,
            shared.slot(unit.kind, unit.name),
            shared.host,
            shared.context,
            inside=shared.while_open(unit.kind, unit.name),
            report_failure=self._report_failure,
        )
        shared.services[unit.kind, unit.name] = self._task

    async def _work(self) -> None:
        await self._task.run()

    async def wait_until_prepared(self) -> None:
        await self._task.settled.wait()

    def reconfigure(self, unit: ResolvedInstance) -> bool:
        if not self._task.reconfigure(unit):
            return False
        self.unit = unit
        return True

    def cancel(self) -> None:
        del self._shared.services[self.unit.kind, self.unit.name]
        super().cancel()

    def _report_failure(self, reason: str) -> None:
        """Report a failed announcer to each of its addresses, and a failed proxy to the fitness of all groups."""
        name = self.unit.name
        if self.unit.kind is Kind.PROXY:
            health = Health(reason=reason, shortfall=TOTAL_LOSS, settle_seconds=SETTLE_SECONDS)
            self._shared.group_states.report_for_all(f"proxy {name}", health if reason else Health())
        elif self.unit.kind is Kind.ANNOUNCER and reason:
            calls = [partial(address.note_failed_announcer, name, reason) for address in self._shared.addresses]
            self._shared.context.queue.call_now_or_soon(calls)


class _Candidacy(UnitTask[GroupUnit]):
    """Takes part in the election of a group."""

    def __init__(self, unit: GroupUnit, shared: SharedState) -> None:
        super().__init__(unit, shared)
        self.update(unit)
        group = unit.group
        self._task = GroupTask(
            group,
            shared.group_states[group.name],
            shared.slot(Kind.ELECTION, group.election),
            [shared.slot(Kind.ANNOUNCER, name) for name in sorted(unit.announcers)],
            shared.context,
            partial(shared.units.vips_of, group.name),
        )
        shared.candidacies[group.name] = self._task

    async def _work(self) -> None:
        await self._task.run()

    def update(self, unit: GroupUnit) -> None:
        self.unit = unit
        group = unit.group
        fitness = self._shared.group_states[group.name].fitness
        fitness.set_choice(
            is_drained=group.is_drained,
            is_second=group.is_second_choice,
            is_last=group.is_last_choice,
            yields_to_equals=group.yields_to_equals,
            max_fitness=group.max_fitness,
            lost_ports=group.lost_ports,
        )

    def retire(self) -> None:
        self._task.retire()

    def cancel(self) -> None:
        del self._shared.candidacies[self.unit.group.name]
        self._task.is_stopping = True
        super().cancel()

    def forget(self) -> None:
        del self._shared.group_states[self.unit.group.name]
        self._shared.mover.permit(self.unit.group.name, None)


class _Check(UnitTask[CheckUnit]):
    """Runs one health check of this node for a group."""

    def __init__(self, unit: CheckUnit, shared: SharedState) -> None:
        super().__init__(unit, shared)
        slot = shared.slot(Kind.CHECK, unit.check.check)
        fitness = shared.group_states[unit.group].fitness
        self._task = NodeCheckTask(unit.group, unit.check, slot, fitness, shared.context, unit.number)

    async def _work(self) -> None:
        await self._task.run()

    def forget(self) -> None:
        self._task.forget()


class _Address(UnitTask[VipUnit]):
    """Holds a virtual IP, with its bound listeners, while this node leads its group."""

    def __init__(self, unit: VipUnit, shared: SharedState) -> None:
        super().__init__(unit, shared)
        vip = unit.vip
        listeners = shared.bound_listeners.setdefault(vip.name, Latest(()))
        self.update(unit)
        state = shared.group_states[vip.group]
        announcers = [shared.slot(Kind.ANNOUNCER, name) for name in vip.announcers]
        self._task = VirtualIPTask(vip, state.campaign, announcers, listeners, state.fitness, shared.context)
        shared.addresses[self._task] = None
        for name in vip.announcers:  # an announcer that has failed permanently does not report that again
            service = shared.services.get((Kind.ANNOUNCER, name))
            if service is not None and service.failure:
                self._task.note_failed_announcer(name, service.failure)
        if vip.group in shared.candidacies:
            shared.candidacies[vip.group].add_announcers(announcers)

    async def _work(self) -> None:
        await self._task.run()

    async def wait_until_prepared(self) -> None:
        if not self._task.prepared.is_set():  # even an event that is set costs an iteration of the event loop
            await self._task.prepared.wait()

    def reconfigure(self, unit: VipUnit) -> bool:
        if self._task.reconfigure(unit.vip):
            self.unit = evolve(self.unit, vip=unit.vip)
        return self.unit == unit  # its load balancers change later, by `update`, when removed listeners have stopped

    def update(self, unit: VipUnit) -> None:
        self.unit = unit
        listeners = (BoundListener(balancer=it, proxy=self._shared.slot(Kind.PROXY, it.proxy)) for it in unit.balancers)
        self._shared.bound_listeners[unit.vip.name].set(tuple(listeners))

    def retire(self) -> None:
        self._task.retire()

    async def wait_until_serving(self) -> None:
        if self._shared.group_states[self.unit.vip.group].campaign.tenure.value is not None:
            await self._task.settled.wait()

    def cancel(self) -> None:
        del self._shared.addresses[self._task]
        super().cancel()

    def forget(self) -> None:
        self._task.forget()
        del self._shared.bound_listeners[self.unit.vip.name]


class _Listener(UnitTask[LoadBalancer]):
    """Serves a load balancer that is bound to no virtual IP. It ends when its connections have drained."""

    def __init__(self, unit: LoadBalancer, shared: SharedState) -> None:
        super().__init__(unit, shared)
        proxy = shared.slot(Kind.PROXY, unit.proxy)
        self._task = ListenerTask(unit, None, proxy, shared.context, report=self._report_health)

    async def _work(self) -> None:
        await self._task.run()

    def reconfigure(self, unit: LoadBalancer) -> bool:
        if not self._task.edit(unit):
            return False
        if unit.name != self.unit.name:
            self._report_for_all(self.unit.name, Health())
        self.unit = unit
        return True

    def cancel(self) -> None:
        if self._task.is_leaving:
            self._task.cut(self._shared.stop_drain_seconds)
        else:
            self._task.leave(self._shared.stop_drain_seconds)

    async def stop(self) -> None:
        self._task.leave()  # closes the socket at once; the next configuration does not wait for the connections
        self._report_health(Health())

    def _report_health(self, health: Health) -> None:
        """Lower the fitness of all groups if the listener fails, because it serves every address."""
        loses_clients = health.level is Level.FAILED or health.shortfall
        self._report_for_all(self._task.name, health if loses_clients else Health())

    def _report_for_all(self, name: str, health: Health) -> None:
        self._shared.group_states.report_for_all(f"listener {name}", health)


class _Agent(UnitTask[AgentItem]):
    """Runs an agent."""

    def __init__(self, unit: AgentItem, shared: SharedState) -> None:
        super().__init__(unit, shared)
        campaign = shared.group_states[unit.group].campaign if unit.group is not None else None
        self._task = AgentTask(unit, shared.slot(Kind.AGENT, unit.name), campaign, shared.context)

    async def _work(self) -> None:
        await self._task.run()


_TASK_CLASSES: Mapping[type, Callable[[Any, SharedState], UnitTask[Any]]] = {
    ResolvedInstance: _Service,
    GroupUnit: _Candidacy,
    CheckUnit: _Check,
    VipUnit: _Address,
    LoadBalancer: _Listener,
    AgentItem: _Agent,
}


def make_task(unit: Unit, shared: SharedState) -> UnitTask[Any]:
    """Return a new task for `unit`. Any: the task takes units of the same class."""
    return _TASK_CLASSES[type(unit)](unit, shared)
