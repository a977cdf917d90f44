"""Input and output in the order that the node demands."""

from __future__ import annotations

import logging
import socket
from contextlib import AsyncExitStack
from random import Random
from threading import Event as ThreadEvent  # noqa: TID251  a disk that takes as long as the test says

import pytest
from anyio import Event, create_task_group, fail_after, sleep, wait_all_tasks_blocked, wait_readable
from anyio.lowlevel import checkpoint
from attrs import evolve
from tests.plugins.election_raft.driver_rig import N2, VOTE, FakeDisk, Rig
from tests.simulators.raft.group import initial_cluster

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import Entry, HardState, NoOp, Saved
from kubevip_election_raft._consensus.values.messages import (
    AppendEntries,
    AppendResponse,
    Claim,
    Grant,
    Offer,
    Process,
    PromiseRequest,
    PromiseResponse,
)
from kubevip_election_raft._consensus.values.ready import Ready, Role
from kubevip_election_raft._consensus.values.timing import Timing
from kubevip_election_raft._disk.storage import StorageError
from kubevip_election_raft._machine.driver import Driver
from kubevip_netfilter.clock import Clock

pytestmark = pytest.mark.anyio

CLAIM = Claim(group="g", grant=Grant(term=5, index=1))
ASK = PromiseRequest(round=1, seconds=0.18, claims=(CLAIM,))
HEARTBEAT = AppendEntries(term=5, round=1, previous_index=0, previous_term=0, commit=0, seconds=0.18)


async def test_vote_is_saved_before_it_is_sent() -> None:
    rig = Rig()
    async with rig.running():
        rig.receive(VOTE)
        assert rig.events == []
        rig.disk.turns.put(None)
        await rig.until(2)
    assert rig.events == [HardState(term=5, vote="n2", promise_seconds=0.18), "VoteResponse"]


async def test_driver_sends_early_messages_while_the_disk_works() -> None:
    """Raft thesis 10.2.1: a candidate's requests, a leader's entries, a holder's requests."""
    rig = Rig()

    def stand(node: Node, now: float) -> Ready:
        node.raft._start_election(now)
        return node.tick(now)

    async with rig.running():
        rig.driver.do(lambda node, now: node.offer((Offer(group="g"),), now))
        rig.driver.do(stand)
        assert rig.events == ["VoteRequest", "VoteRequest"]
        rig.disk.turns.put(None)
        await rig.until(3)
    assert rig.events[2] == HardState(term=1, vote="n1", promise_seconds=0.18)


async def test_entries_are_saved_before_they_are_answered_for() -> None:
    rig = Rig()
    entry = Entry(term=5, index=1, command=NoOp())
    async with rig.running():
        rig.disk.turns.put(None)
        rig.disk.turns.put(None)
        rig.receive(evolve(HEARTBEAT, entries=(entry,)))
        await rig.until(2)
    assert rig.events == [HardState(term=5), "AppendResponse"]
    assert rig.node.raft.log.saved == 1


async def test_follower_answers_heartbeats_while_its_disk_hangs() -> None:
    """The member vouches for no entry meanwhile, and keeps only the newest answer that does."""
    rig = Rig()
    async with rig.running():
        rig.receive(evolve(HEARTBEAT, entries=(Entry(term=5, index=1, command=NoOp()),)))
        for number in range(2, 100):
            rig.receive(evolve(HEARTBEAT, round=number, previous_index=1, previous_term=5))
        assert rig.sent == [AppendResponse(term=5, round=number, matched=0) for number in range(2, 100)]
        rig.disk.turns.put(None)
        await rig.until(101)
    assert rig.sent[98:] == [AppendResponse(term=5, round=number, matched=1) for number in (1, 99)]


async def test_only_a_longer_promise_waits_for_the_disk() -> None:
    rig = Rig(saved=HardState(promise_seconds=0.18))
    async with rig.running():
        rig.receive(VOTE)
        rig.receive(ASK)
        rig.receive(evolve(ASK, round=2, seconds=1.0))
        rig.disk.turns.put(None)
        rig.disk.turns.put(None)
        await rig.until(5)
    short, long = (HardState(term=5, vote="n2", promise_seconds=seconds) for seconds in (0.18, 1.0))
    assert rig.events == ["PromiseResponse", short, "VoteResponse", long, "PromiseResponse"]


async def test_members_keep_their_groups_while_all_disks_hang() -> None:
    """Three drivers; a fourth group makes each of them write, and is held when the disks go on."""
    rigs = {name: Rig(name=name) for name in ("n1", "n2", "n3")}
    is_free = ThreadEvent()

    def offer(groups: str) -> None:
        for rig in rigs.values():
            rig.driver.do(lambda node, now: node.offer([Offer(group=group) for group in groups], now))

    async def play(seconds: float) -> list[dict]:
        for _ in range(round(seconds / 0.01)):
            for rig in rigs.values():
                rig.clock.time += 0.01
                rig.driver.do(Node.tick)
                while is_free.is_set() and rig.driver.is_busy:
                    await sleep(0.001)
                while rig.in_flight:
                    to, message = rig.in_flight.pop(0)
                    rigs[to].driver.receive_messages(rig.node.process, [message])
            await checkpoint()
        return [dict(rig.node.state.holdings) for rig in rigs.values()]

    async with AsyncExitStack() as stack:
        for rig in rigs.values():
            rig.disk.save = lambda ready: 0.001 * is_free.wait(30)
            await stack.enter_async_context(rig.running())
        stack.callback(is_free.set)
        is_free.set()
        offer("abc")
        held = await play(1.0)
        term = rigs["n1"].node.raft.term
        assert [*map(len, held)] == [1, 1, 1]
        is_free.clear()
        offer("abcd")
        assert await play(2.0) == held  # the same tenures: no lease has lapsed
        assert all(rig.driver.is_busy for rig in rigs.values())
        is_free.set()
        assert sum(map(len, await play(0.2))) == 4
        assert rigs["n1"].node.raft.term == term


async def test_answer_that_needs_no_disk_leaves_at_once() -> None:
    rig = Rig(saved=HardState(term=5, vote="n2", promise_seconds=0.18))
    rig.receive(HEARTBEAT)
    rig.receive(ASK)
    assert rig.events == ["AppendResponse", "PromiseResponse"]
    assert rig.sent[1] == PromiseResponse(round=1, incarnation=1)


async def test_damaged_state_ends_the_run_and_nothing_is_sent() -> None:
    rig = Rig(error=StorageError("the state is damaged"))
    rig.disk.turns.put(None)
    rig.receive(VOTE)
    with pytest.raises(ExceptionGroup) as caught:
        await rig.driver.run()
    assert [str(error) for error in caught.value.exceptions] == ["the state is damaged"]
    assert rig.events == []


async def test_slow_disk_is_told(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig()

    def save(ready: Ready) -> float:
        rig.events.append(ready.hard_state)
        return 0.2

    monkeypatch.setattr(rig.disk, "save", save)
    async with rig.running():
        with caplog.at_level(logging.WARNING, "kubevip.raft"):
            rig.receive(VOTE)
            await rig.until(2)
    assert "the disk took 200 ms to save a vote" in caplog.text


async def test_leader_whose_machine_slept_leads_no_more() -> None:
    rig = Rig(members=("n1",))
    async with rig.running():
        rig.disk.turns.put(None)
        rig.disk.turns.put(None)
        rig.driver.do(lambda node, now: node.offer((Offer(group="g"),), now))
        rig.driver.do(lambda node, now: node.tick(now))
        with fail_after(10):
            while rig.state is None or "g" not in rig.state.holdings:
                await sleep(0.001)
        rig.clock.slept = True
        rig.driver.do(lambda node, now: node.offer((Offer(group="g"),), now))
        assert rig.node.state.role is Role.FOLLOWER
        assert rig.node.state.holdings == {}


async def test_heartbeats_put_the_alarm_off_before_it_rings_in_vain() -> None:
    rig = Rig()
    async with rig.running():
        rig.driver.do(lambda node, now: node.offer((Offer(group="g"),), now))
        rig.disk.turns.put(None)
        rig.receive(HEARTBEAT)
        await rig.until(2)
        armed: list[float] = []
        for number in range(2, 12):
            rig.clock.time += rig.node.timing.heartbeat_seconds
            rig.receive(evolve(HEARTBEAT, round=number))
            await wait_all_tasks_blocked()
            assert rig.clock.time < rig.driver._rings_at <= rig.node.deadline
            armed.append(rig.driver._rings_at)
    assert 1 < len(set(armed)) < len(armed)  # not at each of them


async def test_late_loop_reads_before_it_stands() -> None:
    """A loop that did not run for long finds the heartbeat that it missed in the socket, and stays a follower."""
    node = Node(
        process=Process(name="n1", incarnation=1),
        initial=initial_cluster(("n1", "n2", "n3")),
        timing=Timing(),
        saved=Saved(hard_state=HardState(term=5, promise_seconds=0.18)),
        rng=Random(1),
        now=Clock().now() - 1.0,
    )
    sent: list[str] = []
    driver = Driver(
        node,
        clock=Clock(),
        disk=FakeDisk([]),
        send=lambda messages: sent.extend(type(outgoing.message).__name__ for outgoing in messages),
        changed=lambda state: None,
    )
    ours, theirs = socket.socketpair()
    heard = Event()

    async def read() -> None:
        await wait_readable(ours)
        ours.recv(1)
        driver.do(lambda node, now: node.receive_messages(N2, (HEARTBEAT,), now))
        heard.set()

    with ours, theirs:
        node.raft.timer.at = Clock().now() + 0.4
        async with create_task_group() as tg:
            tg.start_soon(read)
            driver.do(lambda node, now: node.offer((Offer(group="g"),), now))
            tg.start_soon(driver.run)
            await wait_all_tasks_blocked()
            theirs.send(b"x")
            ThreadEvent().wait(0.5)  # the loop stands still for longer than the time to stand
            with fail_after(5):
                await heard.wait()
            tg.cancel_scope.cancel()
    assert sent == ["AppendResponse"]
    assert node.state.role is Role.FOLLOWER


async def test_driver_warns_once_of_a_hung_disk(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, logger="kubevip.raft")
    rig = Rig()
    async with rig.running():
        for _ in range(6):
            rig.receive(HEARTBEAT)
            rig.clock.time += 1.0
        rig.disk.turns.put(None)
        with fail_after(10):
            while rig.driver.is_busy:
                await sleep(0.001)
    warning, move_away = caplog.messages
    assert warning.startswith("n1 has waited more than 2 s for its disk.")
    assert move_away.startswith("the disk works again")
