"""The task of one group: it makes this node a candidate in the election.

The reconciler runs one `GroupTask` for each group. The task waits until the group's announcers and its election are
open, and then runs the `Campaign`. It logs each change of leadership.

The task also steps down while this node is unfit, which means that its fitness is 0. Suppose that a health check fails
on the holder. The holder leaves the election for two seconds, so that another node can take over. If the check fails on
all nodes, one of them still holds the group. With `whenUnfit: withdraw` no node does, because a node whose check fails
must not hold the group at all.

A `Slot` holds a plugin's service while it is open, and cancels the work that uses the service when it closes.
"""

from __future__ import annotations

import logging
import math
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING

from anyio import CancelScope, create_task_group, current_time, move_on_after, sleep

from kubevip._contract.election import Following, Leading
from kubevip._contract.health import Health
from kubevip._contract.snapshot import GroupStatus
from kubevip._contract.tenure import Cause
from kubevip._contract.toolbox.sizes import FEW
from kubevip._plugins.abilities import supports
from kubevip._runtime.leadership.campaign import Campaign
from kubevip._runtime.leadership.fitness import Fitness
from kubevip._runtime.reports.moves import Elected, Loss
from kubevip._runtime.supervise import describe_error, supervise
from kubevip.abc import SupportsFitness, SupportsReasons

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from kubevip._contract.desired import Group, VirtualIP
    from kubevip._contract.election import Leadership
    from kubevip._runtime.address_mover import AddressMover
    from kubevip._runtime.context import Context
    from kubevip._runtime.slot import Slot
    from kubevip.abc import Announcer, Election

logger = logging.getLogger("kubevip.leadership")

#: How long an election may take to release after its addresses are gone.
GRACE_SECONDS = 1.0

#: How long an unfit leader stays out of the election, so that another node can take over.
STEP_DOWN_SECONDS = 2.0

#: If no other node took over, the unfit leader keeps the group this long before it steps down again. An unfit holder is
#: better than no holder, and each attempt to step down silences the addresses.
HOLD_SECONDS = 60.0

#: A node that was elected but may not hold the group stays out of the election this long, or until its checks pass.
WITHDRAWN_SECONDS = 5.0

#: A group with many holders waits this long for the first answers of its checks. An upgrade keeps its routes for
#: longer.
FIRST_ANSWER_SECONDS = 4.0

#: With `whenUnfit: withdraw` an elected node may refuse the group. It counts as the holder after this long.
CONFIRM_SECONDS = 2.0

_WITHDRAWN = "; so this node holds none of the group (whenUnfit: withdraw)"


class GroupState:
    """A group's campaign and this node's fitness for it; both survive a restart of its task or its election."""

    def __init__(self, name: str, mover: AddressMover | None = None) -> None:
        self.campaign = Campaign(name, mover)
        self.fitness = Fitness(self.campaign.tenure)


class GroupStates(dict[str, GroupState]):
    """The state of each group, by name; a missing state is made when it is looked up."""

    def __init__(self, mover: AddressMover) -> None:
        self._mover = mover
        self._unhealthy: dict[str, Health] = {}  # the node-wide components that have a problem, by name
        self._unhealthy_since: dict[str, float] = {}

    def __missing__(self, group: str) -> GroupState:
        group_state = self[group] = GroupState(group, self._mover)
        for part, health in self._unhealthy.items():
            group_state.fitness.report(part, health)
        return group_state

    def report_for_all(self, part: str, health: Health) -> None:
        """Report the health of a node-wide component to the fitness of every group, including future groups."""
        before = self._unhealthy.get(part, Health())
        if health == before:
            return
        self._unhealthy.pop(part, None)
        since = self._unhealthy_since.pop(part, current_time())
        if health != Health():
            self._unhealthy[part] = health
            self._unhealthy_since[part] = since
        # A long fault may have affected all nodes, so the recovery from it is reported, which delays it like any other
        # recovery. After a short fault, or at the end of a drain, the component is forgotten, which applies at once.
        was_long_fault = 0 < before.settle_seconds < current_time() - since
        is_counted = part in self._unhealthy or was_long_fault
        for group_state in self.values():
            if is_counted:
                group_state.fitness.report(part, health)
            else:
                group_state.fitness.forget(part)


class GroupTask:
    """Takes part in the election of one group until cancelled."""

    def __init__(
        self,
        group: Group,
        group_state: GroupState,
        election: Slot[Election],
        announcers: Iterable[Slot[Announcer]],
        context: Context,
        vips: Callable[[], Collection[VirtualIP]] = tuple,
    ) -> None:
        self._group = group
        self._state = group_state
        self._election = election
        self._announcers = tuple(announcers)
        self._store = context.store
        self._observers = context.observers
        self._holders = context.holders
        self._rng = context.rng
        self._queue = context.queue
        self._vips = vips
        self._stalls = context.stalls
        self._problem = ""
        self._subscriptions = ExitStack()  # unsubscribes from the announcers that an edit has added
        self.is_stopping = False
        """Set by the reconciler before it cancels this: the end of the leadership is not logged then."""
        self._reported: Leadership = Following()  # the last leadership that was logged
        self._unreported: list[tuple[Leadership, str]] = []  # each with the reason why the candidacy ended, if it did
        self._store.groups[group.name] = self._status
        group_state.fitness.has_many_holders = group.has_many_holders
        group_state.campaign.flush_reports = self._report_changes

    async def run(self) -> None:
        """Be a candidate until cancelled. On return the addresses are silenced, and the lease is released."""
        fitness = self._state.fitness

        def start_delay_task(delays: int) -> None:
            if delays:  # most groups never have a delayed report, and need no task for that
                stop_following()
                tg.start_soon(fitness.run)

        try:
            async with create_task_group() as tg:
                stop_following = fitness.delays.follow(start_delay_task)
                start_delay_task(fitness.delays.value)
                stop_reporting = self._state.campaign.leadership.follow(self._note_leadership)
                if self._group.withdraws_when_unfit and not self._group.has_many_holders:
                    tg.start_soon(self._confirm_holders)
                stop_reporting_fitness = fitness.value.follow(self._report_fitness)
                stop_reporting_weights = fitness.weights.follow(lambda _: self._report_fitness(fitness.value.value))
                try:
                    await self._wait_until_ready()
                    await supervise(
                        f"group {self._group.name}",
                        lambda: self._election.while_filled(self._run_candidacy),
                        failed=self._failed,
                        rng=self._rng,
                    )
                finally:
                    stop_following()
                    stop_reporting()
                    stop_reporting_fitness()
                    stop_reporting_weights()
                    tg.cancel_scope.cancel()
        finally:
            self._subscriptions.close()
            self._remove_from_status()

    def retire(self) -> None:
        """Report the end of the group now, and keep only its lease until `run` is cancelled.

        Hooks then see this group end before the group that takes its addresses begins.
        """
        self.is_stopping = True
        self._state.campaign.retire()
        self._remove_from_status()

    def _remove_from_status(self) -> None:
        self._report_changes()
        if self._store.groups.pop(self._group.name, None) is not None:
            self._holders.end_candidacy(self._group.name)
            self._store.touch()

    async def _wait_until_ready(self) -> None:
        """Wait until the announcers are open and, if the group needs that, until its health checks have a result."""
        for announcer in self._announcers:  # an open announcer has removed the leftovers of an earlier process
            if announcer.content.value is None:
                await announcer.content.wait_until(lambda service: service is not None)
        if not self._group.has_many_holders:
            self._report_holder(None)

        fitness = self._state.fitness
        needs_results = self._group.has_many_holders or self._group.withdraws_when_unfit
        if needs_results and fitness.pending_checks.value:  # else clients would come to a node that may be unfit
            with move_on_after(FIRST_ANSWER_SECONDS):
                await fitness.pending_checks.wait_until(lambda pending: not pending)

    def add_announcers(self, announcers: Iterable[Slot[Announcer]]) -> None:
        """Add announcers after an edit of the configuration, so that `_min_failover_seconds` includes them."""
        added = [announcer for announcer in announcers if announcer not in self._announcers]
        self._announcers += tuple(added)
        for announcer in added:
            self._subscriptions.callback(announcer.content.follow(self._republish_fitness))
            self._republish_fitness(announcer.content.value)

    def _republish_fitness(self, announcer: Announcer | None) -> None:
        """Make the election ask for `_min_failover_seconds` again, if this announcer needs time to stop answering."""
        if getattr(announcer, "soonest_takeover_seconds", 0.0):
            offered = self._state.fitness.offered
            offered.set(offered.value)

    @property
    def _must_withdraw(self) -> bool:
        """Whether this node may not hold the group now, even if no other node can."""
        return self._group.withdraws_when_unfit and not self._state.fitness.passes_checks.value

    async def _run_candidacy(self, election: Election) -> None:
        """Run the campaign, and step down while this node is unfit.

        An election with `SupportsFitness` moves the group itself. Then this node steps down only if it may not hold it.
        """
        self._problem = ""
        fitness = self._state.fitness
        campaign = partial(
            self._state.campaign.run,
            election.campaign,
            fitness=fitness.offered,
            placement=self._group.placement,
            grace_seconds=GRACE_SECONDS,
            soonest_takeover=self._min_failover_seconds,
            soonest_probed_takeover=self._min_probed_failover_seconds,
            vips=self._vips,
            is_drained=fitness.is_drained,
            is_second_choice=fitness.is_second_choice,
            is_last_choice=fitness.is_last_choice,
            fitness_without_checks=fitness.without_checks,
            weights=fitness.weights,
            may_lead=lambda: not self._must_withdraw,
            has_all_up=fitness.has_all_up,
        )
        if supports(election, SupportsFitness) and not self._group.withdraws_when_unfit:
            await campaign()
            return
        hold_seconds = 0.0  # the first time, an unfit leader steps down at once
        while True:
            candidacy = CancelScope()
            async with create_task_group() as tg:
                tg.start_soon(self._withdraw_when_unfit, candidacy)
                if not supports(election, SupportsFitness):
                    tg.start_soon(self._step_down_when_unfit, candidacy, hold_seconds)
                with candidacy:
                    await campaign(accept=partial(self._accept, candidacy))
                tg.cancel_scope.cancel()
            if self._must_withdraw:  # rejoin after a while anyway, because only a candidate learns who the holder is
                with move_on_after(WITHDRAWN_SECONDS):
                    await fitness.passes_checks.wait_until(bool)
                continue
            hold_seconds = HOLD_SECONDS
            name = self._group.name
            reason = fitness.reason
            logger.warning("stepping down group=%s seconds=%.0f reason=%r", name, STEP_DOWN_SECONDS, reason)
            await sleep(STEP_DOWN_SECONDS)

    def _accept(self, candidacy: CancelScope) -> bool:
        """Return whether this node may lead; if not, end the candidacy, so that the election releases."""
        if self._must_withdraw:
            candidacy.cancel()
        return not self._must_withdraw

    async def _withdraw_when_unfit(self, candidacy: CancelScope) -> None:
        """End the candidacy if a health check fails while this node leads, and the group withdraws when unfit."""
        while self._state.campaign.tenure.value is None or self._accept(candidacy):
            await self._state.fitness.passes_checks.wait_for_change(self._state.fitness.passes_checks.value)

    def _min_failover_seconds(self) -> float:
        """Return the seconds that the group's slowest announcer needs to stop answering; see `SupportsTakeover`."""
        services: list[object] = [announcer.content.value for announcer in self._announcers]
        return max([getattr(it, "soonest_takeover_seconds", 0.0) for it in services], default=0.0)

    def _min_probed_failover_seconds(self) -> float:
        """Return `_min_failover_seconds` for a next holder that probes. An announcer may need less time then."""
        services: list[object] = [announcer.content.value for announcer in self._announcers]
        usual = [(it, getattr(it, "soonest_takeover_seconds", 0.0)) for it in services]
        return max([getattr(it, "soonest_probed_takeover_seconds", seconds) for it, seconds in usual], default=0.0)

    async def _step_down_when_unfit(self, candidacy: CancelScope, hold_seconds: float) -> None:
        """End the candidacy of a leader that has been unfit for `hold_seconds` without a break."""
        await self._state.campaign.tenure.wait_until(lambda tenure: tenure is not None)
        fitness = self._state.fitness.value
        while True:
            await fitness.wait_until(lambda fitness: fitness == 0)
            with move_on_after(hold_seconds) as holding:
                await fitness.wait_until(lambda fitness: fitness > 0)
            if holding.cancelled_caught:
                candidacy.cancel()
                return

    def _report_fitness(self, fitness: int) -> None:
        if self.is_stopping:
            return
        reason = self._state.fitness.reason
        is_drained = self._state.fitness.is_drained.value
        self._observers.notify(
            "fitness",
            reason or "is healthy",
            group=self._group.name,
            fitness=fitness,
            reason=reason,
            is_drained=is_drained,
        )
        self._store.touch()

    def _why_not_candidate(self) -> str:
        """Return why this node has ended its candidacy; "" while it is a candidate."""
        if self._state.campaign.is_candidate:
            return ""
        if self._election.content.value is None:
            return f"election {self._group.election} is restarting"
        return self._why_unable() or f"election {self._group.election} failed"

    def _why_unable(self) -> str:
        """Return why this node can hold nothing of the group; "" if it can."""
        fitness = self._state.fitness
        if fitness.is_drained.value:
            return "this node is drained"
        return f"this node is unfit: {fitness.reason}" if fitness.value.value == 0 else ""

    def _note_leadership(self, now: Leadership) -> None:
        """Queue a change of leadership for the log. It is written later, so that logging does not delay a failover."""
        self._stalls.wake()  # not through the queue, which waits for a failover that hangs
        if not self.is_stopping:
            self._unreported.append((now, self._why_not_candidate()))
            self._queue.call_later([self._report_changes], is_cheap=True)

    def _report_changes(self) -> None:
        while self._unreported:
            self._log_leadership(*self._unreported.pop(0))

    def _log_leadership(self, now: Leadership, why_left: str) -> None:
        """Log each change of leadership once, for people."""
        match now:
            case _ if now == self._reported:
                return
            case Leading(term=term, cause=cause):
                logger.log(self._log_level, "leading group=%s term=%d", self._group.name, term)
                name = self._group.name
                cause = cause or Cause(why="")
                self._observers.notify(
                    "leading", f"leads {name}", group=name, term=term, why=cause.why, kind=cause.kind
                )
            case Following(leader=leader):
                logger.log(self._log_level, "following group=%s leader=%s", self._group.name, leader or "unknown")
                self._observers.notify("following", f"follows {leader}", group=self._group.name, leader=leader)
        if not self._group.has_many_holders:  # else this node knows nothing of the other holders
            self._follow_holder(self._reported, now, why_left)
        self._reported = now
        self._store.touch()

    def _follow_holder(self, before: Leadership, now: Leadership, why_left: str) -> None:
        """Report a change of leadership as a change of the holder."""
        holder = self._store.node if isinstance(now, Leading) else now.leader
        if isinstance(now, Following) and self._group.withdraws_when_unfit:
            holder = None  # see `_confirm_holders`
        is_planned = isinstance(now, Following) and math.isfinite(now.valid_until)
        loss = self._describe_loss(why_left, is_planned=is_planned) if isinstance(before, Leading) else None
        self._report_holder(holder, now.cause, loss)

    def _describe_loss(self, why_left: str, *, is_planned: bool) -> Loss:
        """Return why this node has stopped leading."""
        fitness = self._state.fitness
        own_fault = "" if fitness.is_drained.value else fitness.reason
        cause = None
        if is_planned and fitness.is_drained.value:
            cause = Cause(why=f"{self._store.node} was drained", kind="drained")
        elif is_planned and not own_fault:
            cause = Cause(why=f"{self._store.node} handed it over", kind="moved")
        return Loss(is_planned, own_fault, cause, why_left)

    def _report_holder(self, holder: str | None, cause: Cause | None = None, loss: Loss | None = None) -> None:
        elected = Elected(holder, self._why_nobody_leads, cause, self._group.withdraws_when_unfit, loss)
        self._holders.note_elected(self._group.name, elected)

    async def _confirm_holders(self) -> None:
        """Report another node as the holder when it has kept the group for a while, until cancelled.

        With `whenUnfit: withdraw`, the election may choose n2, and n2 may refuse at once because its check fails.
        Reporting n2 immediately would log a failover that never happened.
        """
        leadership = self._state.campaign.leadership
        while True:
            now = leadership.value
            with move_on_after(CONFIRM_SECONDS) as waiting:
                await leadership.wait_for_change(now)
            if waiting.cancelled_caught and isinstance(now, Following) and now.leader is not None:
                self._report_holder(now.leader, now.cause)
            await leadership.wait_for_change(now)

    def _why_nobody_leads(self) -> str:
        """Return the reason why no holder is known, for the log; "" if there is none."""
        election = self._election.content.value
        if election is None:
            return f"election {self._group.election} is not open"
        reason = election.why_nobody_leads(self._group.name) if supports(election, SupportsReasons) else ""
        return reason or self._why_unable()

    @property
    def _log_level(self) -> int:
        """The level of one group's lines; many groups that move together share one line at INFO."""
        return logging.DEBUG if len(self._store.groups) > FEW else logging.INFO

    def _failed(self, error: BaseException) -> None:
        self._problem = describe_error(error)
        self._store.touch()

    def _status(self) -> GroupStatus:
        """Return the group's row of the status."""
        tenure = self._state.campaign.tenure.value
        now = self._state.campaign.leadership.value
        fitness = self._state.fitness
        is_held_elsewhere = isinstance(now, Following) and now.leader not in (None, self._store.node)
        reason = fitness.unexpected_reason if is_held_elsewhere or self._group.has_many_holders else fitness.reason
        if self._must_withdraw and reason:
            reason += _WITHDRAWN
        return GroupStatus(
            name=self._group.name,
            election=self._group.election,
            is_leading=tenure is not None,
            leader=now.leader if isinstance(now, Following) else None,
            term=tenure.term if tenure is not None else 0,
            lease_seconds_left=tenure.remaining_seconds if tenure is not None else None,
            fitness=fitness.value.value,
            problem=self._problem or reason,
            needs_spare=1 not in fitness.expected_healthy.values(),
            has_many_holders=self._group.has_many_holders,
        )
