"""Runs the timer, the disk writes and the sending for a `Node`, the raft state machine, which does no I/O itself.

For each event the node returns a `Ready`. The driver sends its `early` messages, saves its data, and then sends its
other messages.

The driver makes no decisions. It passes each event to the node at once, in the task in which the event occurred, even
while a save is running. The node itself holds back the messages that depend on the disk. So the response to a heartbeat
is sent before the task that read the heartbeat sleeps again.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence

from anyio import CapacityLimiter, Event, create_task_group, sleep, to_thread

from kubevip.errors import ElectionError
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.state.outbox import HUNG_SECONDS, PROBATION_SECONDS
from kubevip_election_raft._consensus.values.messages import Message, Process
from kubevip_election_raft._consensus.values.ready import Outgoing, Ready, SoftState
from kubevip_election_raft._consensus.values.timing import TIMING_REMEDY, Timing
from kubevip_election_raft._disk.storage import Storage, StorageError
from kubevip_election_raft._wire.tcp.callbacks import Alarm
from kubevip_netfilter.clock import Clock

logger = logging.getLogger("kubevip.raft")

#: The timer is postponed only when it would fire within this many heartbeats, to avoid resetting it at each one.
POSTPONE_HEARTBEATS = 1.5

#: A save that takes more than this fraction of a promise delays votes.
LATE_SAVE = 0.5

#: If the timer fires later than this fraction of a heartbeat, the event loop was blocked. The kernel's timers have a
#: resolution of milliseconds.
LATE_PART = 0.2

#: After the loop was blocked, a heartbeat may be waiting unread. Reading it takes this many loop iterations.
ITERATIONS_TO_READ = 2

#: The pause before a save that the disk refused is tried again.
RETRY_SECONDS = 1.0

Action = Callable[[Node, float], Ready]


class Driver:
    """Runs one node."""

    def __init__(
        self,
        node: Node,
        *,
        clock: Clock,
        disk: Storage,
        send: Callable[[Sequence[Outgoing]], None],
        changed: Callable[[SoftState], None],
    ) -> None:
        """Store the arguments; nothing happens before `run`.

        :param send: called with the messages that may leave now; must not block.
        :param changed: called with the node's state, whenever that has changed.
        """
        self.node = node
        self._clock = clock
        self._disk = disk
        self._send = send
        self._changed = changed
        self._state: SoftState | None = None
        self._unsaved: Ready | None = None
        self._has_warned = False  # that this save hangs
        self._save_wanted = Event()
        self._alarm = Alarm(self._ring)
        self._rings_at = math.inf
        self._iterations_left = 0  # before a late alarm counts

    def do(self, action: Action) -> None:
        """Apply an action to the node, now."""
        if self._clock.has_slept():
            logger.warning("the machine was suspended: this member gives up leadership and all groups")
            self._perform(Node.suspended)
        self._perform(action)

    def receive_messages(self, sender: Process, messages: Sequence[Message]) -> None:
        """Put a member's batch of messages to the node; the node's replies leave together."""
        self.do(lambda node, now: node.receive_messages(sender, messages, now))

    async def change_timing(self, timing: Timing) -> None:
        """Go over to other timing values in two steps, so that no lease lapses between them."""
        between = self.node.timing.towards(timing)
        self.do(lambda node, now: node.set_timing(between, now))
        await sleep(between.promise_seconds)
        self.do(lambda node, now: node.set_timing(timing, now))
        logger.info("heartbeat=%gms promise=%gms", timing.heartbeat_seconds * 1000, timing.promise_seconds * 1000)

    @property
    def is_busy(self) -> bool:
        """Whether a save is in progress."""
        return self._unsaved is not None

    async def run(self) -> None:
        """Run the timer and the saves until cancelled.

        :raises StorageError: when the state on the disk is damaged.
        """
        async with create_task_group() as tg:
            tg.start_soon(self._save)
            self._set_alarm(self.node.deadline)
            await self._alarm.run()

    def _perform(self, action: Action) -> None:
        now = self._clock.now()
        ready = action(self.node, now)
        messages = ready.early
        if ready.needs_disk:
            self._unsaved = ready
            self._save_wanted.set()
        else:
            messages += ready.messages
        if messages:
            self._send(messages)
        state = self.node.state
        if state is not self._state:
            self._state = state
            self._changed(state)
        self._follow_deadline(now)
        if self._unsaved is not None and not self._has_warned and (warning := describe_hung_disk(self.node, now)):
            self._has_warned = True
            logger.warning("%s", warning)

    def _follow_deadline(self, now: float) -> None:
        """Move the timer to the node's deadline if that is earlier, or if the timer would soon fire needlessly."""
        deadline = self.node.deadline
        soon = now + POSTPONE_HEARTBEATS * self.node.timing.heartbeat_seconds
        if deadline < self._rings_at or self._rings_at < min(deadline, soon):
            self._set_alarm(deadline)

    def _set_alarm(self, deadline: float) -> None:
        self._rings_at = deadline
        self._iterations_left = 0
        if self._rings_at < math.inf:  # a member without offers may have no deadline
            self._alarm.set(self._rings_at - self._clock.now())

    def _ring(self) -> None:
        """Call `Node.tick`. If the event loop was blocked, first let it read the heartbeats that may be waiting."""
        now = self._clock.now()
        if self._iterations_left:
            self._iterations_left -= 1
        elif now - self._rings_at >= LATE_PART * self.node.timing.heartbeat_seconds:
            self._iterations_left = ITERATIONS_TO_READ
        if self._iterations_left:
            self._alarm.set(0)
            return
        self._rings_at = math.inf
        self.do(Node.tick)

    async def _save(self) -> None:
        limiter = CapacityLimiter(1)
        while True:
            await self._save_wanted.wait()
            self._save_wanted = Event()
            ready = self._unsaved
            assert ready is not None
            seconds = await self._save_until_done(ready, limiter)
            is_vote = ready.hard_state is not None and not self.node.outbox.is_on_probation  # not a test of the disk
            if is_vote and seconds > LATE_SAVE * self.node.timing.promise_seconds:
                logger.warning(
                    "the disk took %.0f ms to save a vote, so elections are late: %s", seconds * 1e3, TIMING_REMEDY
                )
            if self._has_warned:
                logger.info("the disk works again, after %.0f s", seconds)
            self._unsaved = None
            self._has_warned = False
            if ready.messages:
                self._send(ready.messages)
            self._report_saved(ready)

    async def _save_until_done(self, ready: Ready, limiter: CapacityLimiter) -> float:
        """Save, retrying on errors, and return the duration. A failing disk counts as hung: holding needs no disk."""
        began = self._clock.now()
        logged = ""
        while True:
            try:
                seconds = await to_thread.run_sync(self._disk.save, ready, limiter=limiter)
                return self._clock.now() - began if logged else seconds
            except StorageError:
                raise
            except ElectionError as error:
                if str(error) != logged:
                    logged = str(error)
                    logger.error("%s; retrying every %g s", error, RETRY_SECONDS)
            await sleep(RETRY_SECONDS)

    def _report_saved(self, ready: Ready) -> None:
        self.do(lambda node, now: node.saved(ready, now))


def describe_hung_disk(node: Node, now: float) -> str:
    """Report that this member's disk hangs, with the consequences; "" if it works."""
    if not node.outbox.is_hung(now):
        return ""
    return (
        f"{node.process.name} has waited more than {HUNG_SECONDS:.0f} s for its disk. It cannot vote, and other "
        "members take its addresses if they can. Check the disk of the state directory (--state-dir)"
    )


def describe_probation(node: Node) -> str:
    """Report that this member's disk has hung a short while ago, with the consequences; "" if it has not."""
    if not node.outbox.is_on_probation:
        return ""
    return (
        f"{node.process.name} takes addresses only as a last resort, because its disk has hung. It tries the disk "
        f"again every {PROBATION_SECONDS:.0f} s. Check the disk of the state directory (--state-dir)"
    )
