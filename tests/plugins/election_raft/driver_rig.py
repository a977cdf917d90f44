"""Raft's driver with a clock, a disk and a network that the test controls."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from queue import SimpleQueue
from random import Random
from threading import Event as ThreadEvent  # noqa: TID251  a disk that takes as long as the test says
from typing import Any

from anyio import create_task_group, wait_all_tasks_blocked
from tests.simulators.raft.group import initial_cluster
from tests.support.waiting import until

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import HardState, Saved
from kubevip_election_raft._consensus.values.messages import Process, VoteRequest
from kubevip_election_raft._consensus.values.ready import Outgoing, Ready, SoftState
from kubevip_election_raft._consensus.values.timing import Timing
from kubevip_election_raft._machine.driver import Driver

N2 = Process(name="n2", incarnation=1)
VOTE = VoteRequest(term=5, last_index=0, last_term=0)


class FakeClock:
    """A clock that the test advances."""

    def __init__(self, now: float = 100.0) -> None:
        self.time = now
        self.slept = False

    def now(self) -> float:
        return self.time

    def has_slept(self) -> bool:
        slept, self.slept = self.slept, False
        return slept


class FakeDisk:
    """A disk that records its saves; each lasts until `go` is set."""

    def __init__(self, events: list[object], *, error: Exception | None = None) -> None:
        self._events = events
        self._error = error
        self.turns: SimpleQueue[None] = SimpleQueue()
        self.at_work = ThreadEvent()

    def save(self, ready: Ready) -> float:
        self.at_work.set()
        self.turns.get(timeout=10)
        if self._error is not None:
            raise self._error
        self._events.append(ready.hard_state or ready.entries)
        return 0.001


class Rig:
    """A driver of n1 of three, free to vote, with everything that it does in `events`."""

    def __init__(
        self,
        *,
        error: Exception | None = None,
        members: tuple[str, ...] = ("n1", "n2", "n3"),
        name: str = "n1",
        saved: HardState | None = None,
    ) -> None:
        self.events: list[object] = []
        self.sent: list[object] = []
        self.in_flight: list[Outgoing] = []
        self.clock = FakeClock()
        self.disk = FakeDisk(self.events, error=error)
        self.state: SoftState | None = None
        self.node = Node(
            process=Process(name=name, incarnation=1),
            initial=initial_cluster(members),
            timing=Timing(),
            saved=Saved(hard_state=saved or HardState()),
            rng=Random(1),
            now=self.clock.time,
        )
        self.clock.time += 1.0
        self.driver = Driver(self.node, clock=self.clock, disk=self.disk, send=self.send, changed=self.changed)

    def send(self, messages: Sequence[Outgoing]) -> None:
        self.in_flight += messages
        self.sent += [outgoing.message for outgoing in messages]
        self.events += [type(outgoing.message).__name__ for outgoing in messages]

    def changed(self, state: SoftState) -> None:
        self.state = state

    def receive(self, message: Any) -> None:
        self.driver.do(lambda node, now: node.receive_messages(N2, (message,), now))

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        async with create_task_group() as tg:
            tg.start_soon(self.driver.run)
            await wait_all_tasks_blocked()
            yield
            tg.cancel_scope.cancel()

    async def until(self, count: int) -> None:
        await until(lambda: len(self.events) >= count)
