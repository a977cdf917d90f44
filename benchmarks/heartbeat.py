"""What a heartbeat costs three members of a raft group at rest, in processor time of all of them together.

They run in one process and speak TLS over loopback, as daemons do, and hold 1, 1,000 and 3,000 groups. Nothing of the
core, the fence or the addresses is in it: that is `make bench-idle`.

`make bench-heartbeat`, or python benchmarks/heartbeat.py [--json FILE] [--rounds N].
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from random import Random

import anyio
from report import Row, arguments, publish, row

from kubevip import Candidacy, Duration, Host, Latest, Leadership, Leading, Lease, Placement, Port
from kubevip.abc import Election
from kubevip_election_raft._config import MemberConfig, RaftConfig, TimingConfig
from kubevip_election_raft._tls.key_store import KeyStore
from kubevip_election_raft.plugin import RAFT

HEARTBEAT_SECONDS = 0.02
HEARTBEATS_PER_ROUND = 50
PORT = 10000
NAMES = ("n1", "n2", "n3")
GROUPS = (1, 1000, 3000)


def leave_no_will(order: int, function: str, payload: bytes | None) -> None:
    """Nobody is there to carry it out."""


class Held:
    """Stands in for the core: notes which lease holds each group, as elections report it."""

    def __init__(self) -> None:
        self.leases: dict[str, Lease] = {}
        self.followed: set[Lease] = set()
        self.renewals = 0

    def report(self, group: str, now: Leadership) -> None:
        if isinstance(now, Leading) and now.lease is not None:
            if now.lease not in self.followed:
                self.followed.add(now.lease)
                now.lease.follow(self.count)
            self.leases[group] = now.lease

    def count(self, _: float) -> None:
        self.renewals += 1


async def stand(election: Election, group: str, held: Held) -> None:
    candidacy = Candidacy(
        group=group,
        report=partial(held.report, group),
        fitness=Latest(100),
        placement=Placement(),
        grace_seconds=1.0,
        shares_lease=True,
    )
    await election.campaign(candidacy)


async def run(rounds: int, folder: Path) -> Sequence[Row]:
    KeyStore(folder / "keys").create(NAMES)
    return [await measure(groups, rounds, folder) for groups in GROUPS]


async def measure(groups: int, rounds: int, folder: Path) -> Row:
    members = tuple(MemberConfig(name=name, address=ip_address(f"127.0.0.{i}")) for i, name in enumerate(NAMES, 1))
    timing = TimingConfig(heartbeat=Duration(HEARTBEAT_SECONDS), promise=Duration(0.4))
    costs: list[float] = []
    held = Held()
    async with AsyncExitStack() as stack:
        elections: list[Election] = []
        for name in NAMES:
            (state := folder / f"{name}-{groups}").mkdir()
            host = Host(
                node_name=name,
                instance="default",
                state_dir=state,
                rng=Random(name),
                incarnation=1,
                will=leave_no_will,
            )
            config = RaftConfig(members=members, port=Port(PORT), timing=timing, pki=folder / "keys" / name)
            elections.append(await stack.enter_async_context(RAFT.open(config, host)))
        async with anyio.create_task_group() as tg:
            for number in range(groups):
                for election in elections:
                    tg.start_soon(stand, election, f"192.168.{number // 250}.{number % 250}", held)
                if number % 20 == 0:
                    await anyio.sleep(0.001)
            while len(held.leases) < groups:
                await anyio.sleep(0.1)
            await anyio.sleep(1)
            for _ in range(rounds):
                renewals = held.renewals
                began = time.process_time()
                await anyio.sleep(HEARTBEATS_PER_ROUND * HEARTBEAT_SECONDS)
                holders = len(set(held.leases.values()))
                costs.append((time.process_time() - began) * 1e6 * holders / (held.renewals - renewals))
            tg.cancel_scope.cancel()
    return row(f"a heartbeat of all three members, groups: {groups:,}", costs, "us")


if __name__ == "__main__":
    options = arguments(__doc__, rounds=10)
    with tempfile.TemporaryDirectory() as created:
        publish(anyio.run(run, options.rounds, Path(created)), options.json)
