"""Whole members in one process, over real sockets on loopback, as the core uses them."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from random import Random
from typing import Any

import pytest
from anyio import CancelScope, Event, create_task_group, current_time, sleep
from attrs import evolve
from tests.support.event_loops import StallFreeClock
from tests.support.waiting import until

from kubevip import Candidacy, Duration, Host, Latest, Leadership, Leading, Placement, Port
from kubevip.testing import free_port
from kubevip_election_raft import _instance
from kubevip_election_raft._config import MemberConfig, RaftConfig, TimingConfig
from kubevip_election_raft._consensus.state.introductions import Membership
from kubevip_election_raft._consensus.values.messages import MembersRequest, MoveRequest
from kubevip_election_raft._election import RaftElection
from kubevip_election_raft._leader_requests import LeaderResponse
from kubevip_election_raft.plugin import RAFT

#: Longer than the defaults, for the disk: a vote waits for it, also on a clock without stalls.
TIMING = TimingConfig(heartbeat=Duration(0.05), promise=Duration(0.4))


def stall_free_backend(name: str, monkeypatch: pytest.MonkeyPatch) -> tuple[str, dict[str, Any]]:
    """Put an event loop and its members on one `StallFreeClock`; return the value for `anyio_backend`."""
    clock = StallFreeClock()
    monkeypatch.setattr(_instance.Clock, "now", lambda _: clock.current_time())
    return clock.backend(name)


def config(size: int, **options: Any) -> RaftConfig:
    addresses = tuple(f"127.0.0.{number}" for number in range(1, size + 1))
    members = tuple(MemberConfig(name=f"n{i}", address=ip_address(it)) for i, it in enumerate(addresses, 1))
    given: dict[str, Any] = {"port": Port(free_port(*addresses)), "timing": TIMING, "insecure": True}
    return RaftConfig(members=members, **given | options)


@asynccontextmanager
async def in_real_time(priority: int) -> AsyncGenerator[bool]:
    yield True


def host(folder: Path, name: str, **options: Any) -> Host:
    state_dir = folder / name
    state_dir.mkdir(exist_ok=True)
    given: dict[str, Any] = {"rng": Random(name), "incarnation": 1, "will": lambda *_: None, "urgent": in_real_time}
    return Host(node_name=name, instance="default", state_dir=state_dir, **given | options)


class Stand:
    """A candidacy of the core: its reports, and work that has to be withdrawn."""

    grace_seconds = 2.0

    def __init__(self, group: str = "api", *, fitness: int = 100) -> None:
        self.group = group
        self.fitness = Latest(fitness)
        self.reports: list[Leadership] = []
        self.scope = CancelScope()
        self.ended = Event()
        self.withdrawals = 0
        self.placement = Placement()
        self.addresses = Latest(())

    async def run(self, election: RaftElection) -> None:
        candidacy = Candidacy(
            group=self.group,
            report=self.reports.append,
            fitness=self.fitness,
            placement=self.placement,
            grace_seconds=self.grace_seconds,
            withdrawn=self._withdrawn,
            addresses=self.addresses,
        )
        with self.scope:
            await election.campaign(candidacy)
        self.ended.set()

    async def _withdrawn(self) -> None:
        await sleep(0.01)
        self.withdrawals += 1

    @property
    def holds(self) -> bool:
        if not self.reports or self.scope.cancel_called:
            return False
        return isinstance(self.last, Leading) and self.last.valid_until > current_time()

    @property
    def last(self) -> Leadership:
        return self.reports[-1]

    @property
    def terms(self) -> list[int]:
        return list(dict.fromkeys(now.term for now in self.reports if isinstance(now, Leading)))


class Rig:
    """Members that stand for one group each."""

    def __init__(self, folder: Path, size: int = 3, **options: Any) -> None:
        self.folder = folder
        self.config = config(size, **options)
        self.elections: dict[str, RaftElection] = {}
        self.stands: dict[str, Stand] = {}
        self.wills: dict[str, bytes] = {}
        self.chance = ""  # another one draws other numbers

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        async with AsyncExitStack() as stack:
            for member in self.config.members:
                rng = Random(member.name + self.chance)
                will = partial(self._keep_will, member.name)
                own = host(self.folder, member.name, will=will, rng=rng)
                election = await stack.enter_async_context(RAFT.open(self.config, own))
                assert isinstance(election, RaftElection)
                self.elections[member.name] = election
            async with create_task_group() as tg:
                for name, election in self.elections.items():
                    self.stands[name] = Stand()
                    tg.start_soon(self.stands[name].run, election)
                yield
                tg.cancel_scope.cancel()

    def _keep_will(self, name: str, order: int, function: str, payload: bytes | None) -> None:
        self.wills[name] = payload or b""

    @property
    def holders(self) -> list[str]:
        return [name for name, stand in self.stands.items() if stand.holds]

    async def holder(self) -> str:
        """Return who holds the group, as soon as all hear all and nobody keeps silent any more."""
        await until(lambda: self.holders)
        (holder,) = self.holders
        await until(lambda: all(election.status()["quorum"] == "3/3" for election in self.elections.values()))
        await sleep(TIMING.promise + 2 * TIMING.heartbeat)
        return holder


def knows_all(election: RaftElection) -> bool:
    """Return whether a member has on its disk which disk everybody has, as all agreed."""
    node = election._driver.node
    return node.raft.log.saved >= node.state.agreed.members_index > 0 and all(record.disk_id for record in node.records)


def membership_of(election: RaftElection) -> Membership:
    return election._driver.node.roster.membership


def ask_one_that_dies(election: RaftElection, answer: LeaderResponse, monkeypatch: pytest.MonkeyPatch) -> None:
    """LeaderResponse the first request as a leader that dies before its decision is stored."""
    ask = election._leader_requests._ask
    answers = [answer]

    async def first_that_one(leader: str, request: MoveRequest | MembersRequest) -> LeaderResponse | None:
        return answers.pop() if answers else await ask(leader, request)

    monkeypatch.setattr(election._leader_requests, "_ask", first_that_one)


def moved(settings: RaftConfig, *names: str) -> RaftConfig:
    """Return the settings with other addresses for some members."""
    members = (
        evolve(member, address=member.address + 100) if member.name in names else member for member in settings.members
    )
    return evolve(settings, members=tuple(members))
