"""Starts, stops and updates tasks so that the running units match the wanted units; `plan.py` defines units.

Slots, group states and the lists of bound listeners are stored by name, and outlive the tasks that use them. Restarting
one unit therefore restarts no other unit.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Any

from anyio import CancelScope, Event, create_task_group, move_on_after, sleep
from attrs import define, evolve, field

from kubevip._config.resolved import ResolvedInstance
from kubevip._contract.desired import AgentItem, Kind, LoadBalancer
from kubevip._contract.health import Health, Level
from kubevip._contract.toolbox.latest import Latest
from kubevip._contract.toolbox.sizes import CHEAP_PER_TURN, MANY, PER_TURN, REST_SECONDS, TASKS_PER_TURN
from kubevip._contract.toolbox.turns import in_turns
from kubevip._plugins.abilities import supports
from kubevip._runtime.address_mover import AddressMover
from kubevip._runtime.bound_listeners import BoundListener
from kubevip._runtime.leadership.fitness import DRAIN, TOTAL_LOSS
from kubevip._runtime.leadership.group import GroupStates, GroupTask
from kubevip._runtime.leadership.node_check import NodeCheckTask
from kubevip._runtime.listener import SETTLE_SECONDS, ListenerTask
from kubevip._runtime.plan import (
    CheckUnit,
    GroupUnit,
    Units,
    VipUnit,
    backends_of,
    find_renamed,
    item_of,
    name_of,
    plan,
    service_key,
    start_stage,
    type_of,
)
from kubevip._runtime.service import AgentTask, ServiceTask
from kubevip._runtime.slot import Slot
from kubevip._runtime.virtual_ip import VirtualIPTask
from kubevip.abc import SupportsMarks, SupportsReasons, SupportsRelief

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

    from anyio.abc import TaskGroup, TaskStatus

    from kubevip._config.resolved import Resolved
    from kubevip._contract.calls import Host
    from kubevip._contract.desired import Backend, Group
    from kubevip._runtime.context import Context
    from kubevip._runtime.plan import Key, Unit

logger = logging.getLogger("kubevip.reconcile")

#: When a virtual IP's address changes, the old address stays at most this long while the new address comes up.
REPLACE_SECONDS = 3.0

#: A stopping node waits this long for other nodes to take over, and then withdraws its addresses anyway. Many groups
#: are moved in several steps, so the limit grows with their number.
TRANSFER_SECONDS = 4.0
TRANSFER_SECONDS_PER_GROUP = 0.001

#: How long the connections of unbound listeners may drain when the node stops. This must be shorter than the keeper's
#: timeout for a stop, or the keeper would kill the process and count the stop as failed.
STOP_DRAIN_SECONDS = 5.0

#: When many units start at once, each stage gets this much time to become ready before the next stage starts.
STAGE_SECONDS = 1.0
STAGE_SECONDS_PER_UNIT = 0.002

Task = ServiceTask | GroupTask | NodeCheckTask | VirtualIPTask | ListenerTask | AgentTask


@define(eq=False)
class Running:
    """A unit that runs."""

    unit: Unit
    task: Task
    scope: CancelScope = field(factory=lambda: CancelScope(shield=True))
    """Shielded, because only the reconciler knows the order in which to stop."""
    done: Event = field(factory=Event)

    def reconfigure(self, unit: Unit | None) -> bool:
        """Pass a changed instance or address to its task; return whether the task has applied the whole change."""
        if isinstance(unit, VipUnit) and isinstance(self.task, VirtualIPTask) and self.task.reconfigure(unit.vip):
            assert isinstance(self.unit, VipUnit)  # it has the same key
            self.unit = evolve(self.unit, vip=unit.vip)  # its load balancers may have changed, too
        if isinstance(unit, ResolvedInstance) and isinstance(self.task, ServiceTask) and self.task.reconfigure(unit):
            self.unit = unit
        return self.unit is unit

    def cancel(self) -> None:
        """Cancel the unit's task."""
        if isinstance(self.task, GroupTask):
            self.task.is_stopping = True
        self.scope.cancel()

    async def stop(self) -> None:
        """Cancel the unit's task and wait, even when cancelled, until it has unwound."""
        self.cancel()
        with CancelScope(shield=True):
            await self.done.wait()


class Reconciler:
    """Runs the wanted units.

    `applied` is the last configuration whose units were all started. `is_drained` is true after `kubevip drain`.

    :param inside: `inside(kind, name)` returns the function to run while that service is open. Only sources and
        observers have such a function.
    :param released: called during a stop, when the node has no addresses and no candidacies left.
    """

    def __init__(
        self,
        host: Host,
        context: Context,
        *,
        inside: Callable[[Kind, str], Callable[[Any], Awaitable[None]] | None] = lambda kind, name: None,
        released: Callable[[], None] = lambda: None,
    ) -> None:
        self.applied: Latest[Resolved | None] = Latest(None)
        self.interruptions = context.interruptions
        self._host = host
        self._context = context
        self._while_open = inside
        self._released = released
        self._units = Units()
        self._running: dict[Key, Running] = {}
        self._leaving: list[Running] = []  # removed listeners whose connections drain
        self._slots: defaultdict[Key, Slot[Any]] = defaultdict(lambda: Slot(context.queue))  # Any: each kind's own
        self._mover = AddressMover(context.queue, context.adopting)
        self._states = GroupStates(self._mover)
        self._bound: dict[str, Latest[tuple[BoundListener, ...]]] = {}
        self.is_drained = False

    async def run(self, wanted: Latest[Resolved | None]) -> None:
        """Follow `wanted` until cancelled; then stop all units, in order."""
        # In each event loop iteration anyio visits all scopes directly below a cancelled scope. The units therefore run
        # behind one shield. Otherwise the time to stop would grow with the square of their number.
        stopped = Event()

        async def host_units(*, task_status: TaskStatus[TaskGroup]) -> None:
            async with create_task_group() as units:
                task_status.started(units)
                units.cancel_scope.shield = True
                try:
                    await stopped.wait()
                finally:
                    if not stopped.is_set():  # a unit has raised: the others stop in order
                        tg.cancel_scope.cancel()

        async with self._mover.running(), create_task_group() as tg:
            tg.start_soon(self._context.unheld_groups.run)
            tg.start_soon(self._context.failovers.run)
            tg.start_soon(self._context.stalls.run, self._context.store.changes)
            tg.start_soon(self._follow_drained_backends)
            try:
                units: TaskGroup | None = None
                with CancelScope(shield=True):  # bounded: one turn
                    units = await tg.start(host_units)
                assert units is not None  # that scope is never cancelled
                resolved: Resolved | None = None
                while True:
                    resolved = await wanted.wait_for_change(resolved)
                    if resolved is not None:
                        if (before := self.applied.value) is None or before.instances is not resolved.instances:
                            self.interruptions.clear()  # a new file: these lines are about the one before
                        await self._apply(units, await self._find_touched(resolved))
                        self.applied.set(resolved)
            finally:
                with CancelScope(shield=True):  # bounded by the grace of each part; the keeper has the hard limit
                    await self._stop_all()
                stopped.set()

    async def _find_touched(self, resolved: Resolved) -> dict[Key, None]:
        """Accept a configuration; return the keys of the units that may have changed."""
        return {key: None async for key in in_turns(self._units.apply_resolved(resolved), CHEAP_PER_TURN)}

    async def _apply(self, tg: TaskGroup, touched: Iterable[Key]) -> None:
        wanted = dict["Key", "Unit"]()
        running = dict["Key", "Unit"]()
        async for key in in_turns(touched, CHEAP_PER_TURN):
            new = self._units.wanted.get(key)
            old = self._running.get(key)
            if old is not None and old.unit == new:  # nearly all, when a large file has changed
                continue
            if old is not None and (old.reconfigure(new) or self._edit(old, new)):
                continue
            if new is not None:
                wanted[key] = new
            if old is not None:
                running[key] = old.unit
        renamed = find_renamed(wanted, running)
        for key, new_key in tuple(renamed.items()):
            if self._edit(self._running[key], wanted[new_key]):
                self._running[new_key] = self._running.pop(key)
                self._report_unbound(name_of(key), Health())
                del wanted[new_key], running[key], renamed[key]
        todo = plan(wanted, running)
        for key in (*todo.restart, *todo.replace, *renamed):
            if (before := item_of(running[key])) and (after := item_of(wanted[renamed.get(key, key)])):
                self.interruptions.note_restart(before, after)
        for key in todo.stop:
            await self._stop(key, gone=True)
        for key in todo.restart:
            await self._stop(key, gone=False)
        await self._start_all(tg, {key: wanted[key] for key in (*todo.restart, *todo.start)})
        for key in todo.update:
            self._update(key, wanted[key])
        for key in todo.replace:
            await self._replace(tg, key, wanted[key])

    def _edit(self, running: Running, unit: Unit | None) -> bool:
        """Pass a changed load balancer to its unbound listener; return whether that avoided a restart."""
        task = running.task
        if (
            isinstance(unit, LoadBalancer)
            and isinstance(task, ListenerTask)
            and task.edit(self._apply_drained_weights(unit))
        ):
            running.unit = unit
        return running.unit is unit

    async def _start_all(self, tg: TaskGroup, units: Mapping[Key, Unit]) -> None:
        """Start services, then their users, then candidacies. With many units, each stage must finish first.

        An election that started during the work for thousands of addresses would find its disk slow, and lose its
        groups.
        """
        for _, keys in groupby(sorted(units, key=start_stage), start_stage):
            tasks = [self._start(tg, key, units[key]).task async for key in in_turns(keys, TASKS_PER_TURN)]
            if len(units) > MANY:
                with move_on_after(STAGE_SECONDS + STAGE_SECONDS_PER_UNIT * len(tasks)):
                    for task in tasks:
                        if isinstance(task, ServiceTask):
                            await task.settled.wait()
                        elif isinstance(task, VirtualIPTask) and not task.prepared.is_set():
                            await task.prepared.wait()

    def services(self) -> Iterable[tuple[Kind, str, ServiceTask]]:
        """Return all instances that run."""
        for key, running in self._running.items():
            if isinstance(running.task, ServiceTask):
                _, kind, name = key
                yield Kind(kind), name, running.task

    def drain(self, *, undo: bool = False) -> None:
        """Let other nodes take over every group, including future groups; with `undo`, take part again."""
        self.is_drained = not undo
        self.report_for_all(DRAIN, Health() if undo else Health(level=Level.FAILED, reason="drained by hand"))

    def report_for_all(self, part: str, health: Health) -> None:
        """Report the health of a node-wide component to the fitness of every group."""
        self._states.report_for_all(part, health)

    def _report_unbound(self, name: str, health: Health) -> None:
        """Lower the fitness of all groups if an unbound listener fails, because it serves every address."""
        self.report_for_all(
            f"listener {name}", health if health.level is Level.FAILED or health.shortfall else Health()
        )

    def _report_failed_service(self, instance: ResolvedInstance, reason: str) -> None:
        """Report a failed announcer to each of its addresses, and a failed proxy to the fitness of all groups."""
        if instance.kind is Kind.PROXY:
            health = Health(reason=reason, shortfall=TOTAL_LOSS, settle_seconds=SETTLE_SECONDS)
            self.report_for_all(f"proxy {instance.name}", health if reason else Health())
        elif instance.kind is Kind.ANNOUNCER and reason:
            tasks = [it.task for it in self._running.values() if isinstance(it.task, VirtualIPTask)]
            self._context.queue.call_now_or_soon(
                partial(it.note_failed_announcer, instance.name, reason) for it in tasks
            )

    def _note_earlier_failures(self, task: VirtualIPTask, announcers: Iterable[str]) -> None:
        """Report earlier failures of announcers to a new or edited address: a permanent failure is not repeated."""
        for name in announcers:
            running = self._running.get(service_key(Kind.ANNOUNCER, name))
            if running is not None and isinstance(running.task, ServiceTask) and running.task.failure:
                task.note_failed_announcer(name, running.task.failure)

    def _apply_choice(self, group: Group) -> None:
        set_choice = self._states[group.name].fitness.set_choice
        set_choice(is_drained=group.is_drained, is_second=group.is_second_choice, is_last=group.is_last_choice)

    def opened(self, kind: Kind, name: str) -> Any:
        """Return the open service of an instance; None while there is none. Any: the type is the provider's own."""
        return self._slots[service_key(kind, name)].content.value

    def marks(self, group: str) -> Sequence[str]:
        """Return the marks of the nodes that elect a holder for `group`; see `SupportsMarks`."""
        unit = self._units.wanted.get(("group", group))
        election = self.opened(Kind.ELECTION, unit.group.election) if isinstance(unit, GroupUnit) else None
        return election.marks(group) if supports(election, SupportsMarks) else ()

    def why_nobody_leads(self, name: str, group: str) -> str:
        """Return the reason that the election `name` gives for a group without a holder; see `SupportsReasons`."""
        election = self.opened(Kind.ELECTION, name)
        return election.why_nobody_leads(group) if supports(election, SupportsReasons) else ""

    async def relieve(self) -> None:
        """Transfer this node's groups to other nodes before a stop, if the elections support that; has a timeout."""
        with move_on_after(max(TRANSFER_SECONDS, TRANSFER_SECONDS_PER_GROUP * len(self._states))):
            for wanted in (Kind.ANNOUNCER, Kind.ELECTION):
                async with create_task_group() as tg:
                    for kind, name, task in self.services():
                        if kind is wanted and supports(service := task.service, SupportsRelief):
                            tg.start_soon(_transfer_groups_of, f"{kind.value} {name}", service)
        if not self.leads:
            await sleep(self._mover.idle_seconds_left)

    @property
    def leads(self) -> bool:
        """Whether this node leads any group."""
        return any(group_state.campaign.tenure.value is not None for group_state in self._states.values())

    def _start(self, tg: TaskGroup, key: Key, unit: Unit) -> Running:
        running = Running(unit, self._task(unit))
        self._running[key] = running
        tg.start_soon(self._run, running)
        return running

    @staticmethod
    async def _run(running: Running) -> None:
        try:
            with running.scope:
                await running.task.run()
        finally:
            running.done.set()

    async def _stop(self, key: Key, *, gone: bool) -> None:
        running = self._running.pop(key)
        if isinstance(running.task, ListenerTask):
            running.task.leave()  # closes at once and drains by itself; the next configuration does not wait for it
            self._report_unbound(name_of(key), Health())
            self._leaving = [leaving for leaving in self._leaving if not leaving.done.is_set()] + [running]
            return
        await running.stop()
        if gone and isinstance(running.task, VirtualIPTask):
            running.task.forget()
            del self._bound[name_of(key)]
        if gone and isinstance(running.task, NodeCheckTask):
            running.task.forget()
        if gone and isinstance(running.task, GroupTask):
            del self._states[name_of(key)]

    def _update(self, key: Key, unit: Unit) -> None:
        running = self._running[key]
        running.unit = unit
        match unit:
            case VipUnit():
                self._bound[unit.vip.name].set(self._listeners_of(unit))
            case LoadBalancer():
                self._edit(running, unit)
            case GroupUnit():
                self._apply_choice(unit.group)
            case _:
                raise AssertionError(f"{key} is never updated in place")

    async def _replace(self, tg: TaskGroup, key: Key, unit: Unit) -> None:
        """Assign the new address, then withdraw the old one; the group's candidacy continues all the while."""
        old = self._running.pop(key)
        assert isinstance(unit, VipUnit)
        assert isinstance(old.task, VirtualIPTask)
        old.task.retire()
        self._bound[unit.vip.name].set(self._listeners_of(unit))
        new = self._start(tg, key, unit)
        assert isinstance(new.task, VirtualIPTask)
        try:
            if self._states[unit.vip.group].campaign.tenure.value is not None:
                with move_on_after(REPLACE_SECONDS):
                    await new.task.settled.wait()
        finally:
            await old.stop()  # also if the node stops meanwhile: `_stop_all` does not know the old task

    async def _stop_all(self) -> None:
        """Stop all units in order: candidacies, addresses, unbound listeners, services.

        Stopping a candidacy silences its addresses and releases its lease. Unbound listeners drain their connections.
        """
        was_leading = self.leads
        for kinds in (("group",), ("vip", "agent", "check"), ("listener",), ("service",)):
            keys = [key for key in self._running if type_of(key) in kinds]
            leaving = self._leaving if "listener" in kinds else []
            for running in leaving:
                if isinstance(running.task, ListenerTask):
                    running.task.cut(STOP_DRAIN_SECONDS)
            async for key in in_turns(keys, PER_TURN if "group" in kinds else TASKS_PER_TURN):  # this node still votes
                task = self._running[key].task
                if isinstance(task, ListenerTask):
                    task.leave(STOP_DRAIN_SECONDS)
                else:
                    self._running[key].cancel()
            for running in (*leaving, *(self._running.pop(key) for key in keys)):
                await running.done.wait()
            if "group" in kinds and was_leading:
                await sleep(max(REST_SECONDS, self._mover.idle_seconds_left))
            if "vip" in kinds:
                self._released()

    def _task(self, unit: Unit) -> Task:
        match unit:
            case ResolvedInstance() as instance:
                slot = self._slots[service_key(instance.kind, instance.name)]
                inside = self._while_open(instance.kind, instance.name)
                report_failure = partial(self._report_failed_service, instance)
                return ServiceTask(
                    instance, slot, self._host, self._context, inside=inside, report_failure=report_failure
                )
            case GroupUnit(group=group):
                self._apply_choice(unit.group)
                election = self._slots[service_key(Kind.ELECTION, group.election)]
                announcers = [self._slots[service_key(Kind.ANNOUNCER, name)] for name in sorted(unit.announcers)]
                group_state = self._states[group.name]
                return GroupTask(
                    group, group_state, election, announcers, self._context, partial(self._units.vips_of, group.name)
                )
            case CheckUnit(group=group, check=check, number=number):
                slot = self._slots[service_key(Kind.CHECK, check.check)]
                return NodeCheckTask(group, check, slot, self._states[group].fitness, self._context, number)
            case VipUnit(vip=vip):
                group_state = self._states[vip.group]
                announcers = [self._slots[service_key(Kind.ANNOUNCER, name)] for name in vip.announcers]
                bound = self._bound.setdefault(vip.name, Latest(()))
                bound.set(self._listeners_of(unit))
                task = VirtualIPTask(vip, group_state.campaign, announcers, bound, group_state.fitness, self._context)
                self._note_earlier_failures(task, vip.announcers)
                candidacy = self._running.get(("group", vip.group))
                if candidacy is not None and isinstance(candidacy.task, GroupTask):
                    candidacy.task.add_announcers(announcers)
                return task
            case LoadBalancer() as balancer:

                def report(health: Health) -> None:
                    self._report_unbound(listener.name, health)

                listener = ListenerTask(
                    self._apply_drained_weights(balancer), None, self._proxy(balancer), self._context, report=report
                )
                return listener
            case AgentItem() as agent:
                campaign = self._states[agent.group].campaign if agent.group is not None else None
                return AgentTask(agent, self._slots[service_key(Kind.AGENT, agent.name)], campaign, self._context)

    def _listeners_of(self, unit: VipUnit) -> tuple[BoundListener, ...]:
        return tuple(
            BoundListener(balancer=self._apply_drained_weights(it), proxy=self._proxy(it)) for it in unit.balancers
        )

    def _apply_drained_weights(self, balancer: LoadBalancer) -> LoadBalancer:
        """Return a load balancer in which the drained backends have the weight 0."""
        if not (drained := self._host.drained_backends.names):
            return balancer
        backends = [evolve(it, weight=0) if str(it) in drained else it for it in balancer.backends]
        return evolve(balancer, backends=tuple(backends))

    async def _follow_drained_backends(self) -> None:
        drained = self._host.drained_backends
        text = drained.text.value
        names = drained.names
        while True:
            text = await drained.text.wait_for_change(text)
            changed = names ^ drained.names
            names = drained.names
            async for key in in_turns(tuple(self._running), CHEAP_PER_TURN):
                if (running := self._running.get(key)) and not changed.isdisjoint(map(str, backends_of(running.unit))):
                    self._update(key, running.unit)

    async def backends(self) -> list[Backend]:
        """Return the backends of all load balancers, whichever node holds their addresses."""
        units = [running.unit for running in self._running.values()]
        return [backend async for unit in in_turns(units, CHEAP_PER_TURN) for backend in backends_of(unit)]

    def _proxy(self, balancer: LoadBalancer) -> Slot[Any]:
        return self._slots[service_key(Kind.PROXY, balancer.proxy)]


async def _transfer_groups_of(what: str, service: SupportsRelief) -> None:
    try:
        await service.relieve()
    except Exception:  # the stop continues without it
        logger.exception("%s failed to transfer its groups before the stop", what)
