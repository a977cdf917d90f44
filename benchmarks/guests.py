"""Measures what fifty nodes cost that elect among themselves: processor time of the leader, and of a guest.

Fifty members speak TLS over loopback, as daemons do; three vote, and all hold some of 150 groups. The leader and one
guest have processes of their own, which are measured; the others share one. Nothing of the core, the fence or the
addresses is in it: that is `make bench-idle`.

`make bench-guests`, or python benchmarks/guests.py [--json FILE] [--rounds N].
"""

from __future__ import annotations

import json
import logging
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import anyio
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from heartbeat import Held, leave_no_will, stand
from report import Row, argument_parser, publish, row

from kubevip import Host, Port
from kubevip.errors import ElectionError
from kubevip_election_raft._config import RaftConfig
from kubevip_election_raft._election import RaftElection
from kubevip_election_raft.plugin import RAFT
from kubevip_lab._programs.priority import become_punctual

MEMBERS = 50
GROUPS = 150
PORT = 10000

#: The voters come first, and then the others; as soon as all hold their share, it is measured.
VOTERS = (1, 2, 3)
LATE_SECONDS = 15.0
LONGEST_START_SECONDS = 140.0
ROUND_SECONDS = 2.0
MOST_AT_ONCE = 12


def host(folder: Path, number: int) -> tuple[RaftConfig, Host]:
    """Return what the member of this number is opened with; the first one founds the group."""
    state = folder / f"n{number}"
    state.mkdir(exist_ok=True)
    found = {"join": ["127.0.1.1"], "first": number == 1, "address": f"127.0.1.{number}", "ca_key": str(folder / "key")}
    (state / "group.json").write_text(json.dumps(found))
    name = f"n{number:02}"
    return RaftConfig(group_file=state / "group.json", port=Port(PORT), max_voters=3), Host(
        node_name=name, instance="default", state_dir=state, rng=Random(name), incarnation=1, will=leave_no_will
    )


#: By number, the members that this process runs.
elections: dict[int, RaftElection] = {}


def is_complete(election: RaftElection) -> bool:
    """Return whether the group is what the figures are about, as this member knows it."""
    state: Any = election.status()
    now = election._state.value
    holders = {it.process.name for it in now.agreed.placements.values()}
    return len(state["members"]) == MEMBERS and state["quorum"] == "3/3" and len(holders) > MEMBERS * 0.9


async def wait_for_group() -> None:
    """Return when the group is complete; ends the process with a message when it does not get so."""
    with anyio.move_on_after(LONGEST_START_SECONDS):
        while not elections or not all(map(is_complete, elections.values())):
            await anyio.sleep(1)
        return
    print("the group is not complete in time: this machine is too busy", file=sys.stderr)
    os._exit(1)


async def take_part(folder: Path, number: int, opening: anyio.Semaphore) -> None:
    """Run one member, as soon as the group answers."""
    await anyio.sleep(0 if number in VOTERS else LATE_SECONDS)
    while True:
        with suppress(ElectionError):
            async with AsyncExitStack() as stack:
                async with opening:
                    election = await stack.enter_async_context(RAFT.open(*host(folder, number)))
                assert isinstance(election, RaftElection)
                elections[number] = election
                async with anyio.create_task_group() as tg:
                    for group in range(GROUPS):
                        tg.start_soon(stand, election, f"192.168.0.{group}", Held())
        await anyio.sleep(0.5)


async def end_with_parent(scope: anyio.CancelScope) -> None:
    """Cancel `scope` when the process that started this one has ended."""
    parent = os.getppid()
    while os.getppid() == parent:
        await anyio.sleep(1)
    scope.cancel()


async def measure(folder: Path, numbers: Sequence[int], rounds: int) -> None:
    """Run these members, and print for each round whether one leads, and the processor time of this process (%)."""
    become_punctual()  # as kubevip's control process is, or whatever else runs here would cost it leases
    opening = anyio.Semaphore(MOST_AT_ONCE)
    async with anyio.create_task_group() as tg:
        tg.start_soon(end_with_parent, tg.cancel_scope)
        for number in numbers:
            tg.start_soon(take_part, folder, number, opening)
        await wait_for_group()
        for _ in range(rounds):
            began = time.monotonic()
            used = time.process_time()
            await anyio.sleep(ROUND_SECONDS)
            percent = 100 * (time.process_time() - used) / (time.monotonic() - began)
            leads = any(election.status()["leader"] == f"n{number:02}" for number, election in elections.items())
            print("leader" if leads else "other", percent, flush=True)
        await anyio.sleep(5 * ROUND_SECONDS)  # the others measure still
        tg.cancel_scope.cancel()


def run(folder: Path, rounds: int) -> Sequence[Row]:
    key = ec.generate_private_key(ec.SECP256R1())
    (folder / "key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    parts = [*([number] for number in VOTERS), [MEMBERS], list(range(len(VOTERS) + 1, MEMBERS))]
    command = [sys.executable, __file__, "--rounds", str(rounds), "--folder", str(folder), "--members"]
    processes = [subprocess.Popen([*command, *map(str, part)], stdout=subprocess.PIPE, text=True) for part in parts]
    said = [[line.split() for line in process.communicate()[0].splitlines()] for process in processes]
    if any(process.returncode for process in processes):
        sys.exit(1)
    leader = [float(percent) for lines in said[: len(VOTERS)] for role, percent in lines if role == "leader"]
    guest = [float(percent) for _, percent in said[len(VOTERS)]]
    title = f"{MEMBERS} members, {len(VOTERS)} of them vote, {GROUPS} groups"
    return [row(f"{title}: the leader", leader, "%"), row(f"{title}: a guest", guest, "%")]


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=10)
    parser.add_argument("--folder", type=Path, help="of the members that this process runs")
    parser.add_argument("--members", type=int, nargs="+", help="their numbers")
    options = parser.parse_args()
    if options.members:
        logging.disable()
        anyio.run(partial(measure, options.folder, options.members, options.rounds))
    else:
        with tempfile.TemporaryDirectory() as created:
            publish(run(Path(created), options.rounds), options.json)
