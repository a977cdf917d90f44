"""Examines a member's prerequisites for `kubevip doctor`: its disk, its timers, its port, and the other members.

An `Outlook` has the facts about this machine, and the daemon's status if a daemon runs. A `Finding` is one line of the
doctor's report; a bad finding also has a consequence and a remedy.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from time import perf_counter

from anyio import current_time, fail_after, to_thread

from kubevip import Finding, Outlook
from kubevip.errors import ElectionError
from kubevip.status import read_status
from kubevip_election_raft._config import MemberConfig, RaftConfig
from kubevip_election_raft._consensus.values.timing import TIMING_REMEDY, Timing
from kubevip_election_raft._machine.calibration import (
    best_of,
    describe_refusal,
    measure_late_seconds,
    priority_for,
    timing_without_real_time,
)
from kubevip_election_raft._report.missing_members import count_heard
from kubevip_election_raft._wire.tcp.sockets import Endpoint, connect, listening, new_connection

#: The disk test writes and syncs this many blocks, and reports the slowest sync.
SYNCS = 10
BLOCK_BYTES = 4096

CONNECT_SECONDS = 1.0


async def examine(config: RaftConfig, outlook: Outlook) -> Sequence[Finding]:
    """Measure the disk and the timers. If no daemon runs, also test the port and the other members."""
    timing = config.time_spans
    findings = list[Finding]()
    priority = priority_for(config)
    if priority:
        is_real_time = _has_real_time(priority, outlook)
        timing = timing if is_real_time else timing_without_real_time(config)
        if is_real_time or outlook.status is not None or os.geteuid() == 0:  # systemd may allow what this shell may not
            findings.append(_scheduling(config, is_real_time=is_real_time))
    late = await best_of(measure_late_seconds, lambda seconds: seconds <= timing.slack_seconds / 2)
    findings = [await _disk(timing, outlook), _timers(timing, late), *findings]
    own = next((member for member in config.members if member.name == outlook.node_name), None)
    if own is not None and len(config.members) > 1 and outlook.status is None:
        findings += await _members(config, own)
    return findings


def _has_real_time(priority: int, outlook: Outlook) -> bool:
    """Return whether the running daemon has real-time scheduling; without one, whether this process can get it."""
    elections = read_status(outlook.status).elections
    reported = [it.is_real_time for it in elections if it.is_real_time is not None]
    if reported:
        return all(reported)
    if sys.platform == "linux":
        policy = os.sched_getscheduler(0)
        parameters = os.sched_getparam(0)
        try:
            os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(priority))
        except OSError:
            return False
        os.sched_setscheduler(0, policy, parameters)
    return sys.platform == "linux"


def _scheduling(config: RaftConfig, *, is_real_time: bool) -> Finding:
    if is_real_time:
        return Finding(fact="real-time scheduling is permitted")
    return Finding(
        fact="real-time scheduling is refused",
        consequence=describe_refusal(config),
        remedy=(
            f"set LimitRTPRIO={priority_for(config)} in the unit; "
            "in a Pod or another container, which cannot get it, accept this"
        ),
    )


async def _disk(timing: Timing, outlook: Outlook) -> Finding:
    directory = outlook.state_dir or Path("/")
    while not directory.is_dir():
        directory = directory.parent
    try:
        seconds = await best_of(
            lambda: to_thread.run_sync(_sync_seconds, directory), lambda seconds: timing.for_disk(seconds) == timing
        )
    except OSError as error:
        return Finding(
            fact=f"{directory} cannot be written: {error.strerror}",
            consequence="a member that cannot save its vote does not start",
            remedy="run as the daemon's user; free space, or name another place with --state-dir",
        )
    fact = f"a sync of {directory} takes up to {seconds * 1000:.0f} ms"
    if timing.for_disk(seconds) == timing:
        return Finding(fact=fact)
    return Finding(
        fact=fact,
        consequence=f"a lost node is replaced after {4000 * seconds:.0f} ms instead of "
        f"{timing.promise_seconds * 1000:.0f}, because a vote has to be saved first",
        remedy="put the state directory on a faster disk (--state-dir)",
    )


def _sync_seconds(directory: Path) -> float:
    """Return the longest time that writing and syncing a block in `directory` took. Leaves no file behind."""
    slowest = 0.0
    with tempfile.TemporaryFile(dir=directory) as file:
        for number in range(SYNCS):
            began = perf_counter()
            os.pwrite(file.fileno(), bytes(BLOCK_BYTES), number * BLOCK_BYTES)
            os.fdatasync(file.fileno())
            slowest = max(slowest, perf_counter() - began)
    return slowest


def _timers(timing: Timing, late_seconds: float) -> Finding:
    fact = f"timers are up to {late_seconds * 1000:.1f} ms late"
    if late_seconds <= timing.slack_seconds / 2:
        return Finding(fact=fact)
    return Finding(
        fact=fact,
        consequence=f"this timing tolerates {timing.slack_seconds * 1000:.0f} ms: there may be needless failovers, "
        "each with a short outage",
        remedy=f"reduce the load on this machine, remove a CPU quota, or {TIMING_REMEDY}",
    )


async def _members(config: RaftConfig, own: MemberConfig) -> Sequence[Finding]:
    here = Endpoint(address=own.address, port=config.port_of(own))
    findings: list[Finding] = []
    try:
        with listening(here, 1):
            findings.append(Finding(fact=f"{here}/tcp is free for this member"))
    except ElectionError as error:
        findings.append(
            Finding(
                fact=str(error),
                consequence="this member cannot join the election",
                remedy="stop the program that uses the port, or give the member another `port`",
            )
        )
    silent = 0
    for member in config.members:
        if member is own:
            continue
        there = Endpoint(address=member.address, port=config.port_of(member))
        problem = await _reach(here, there)
        if problem:
            silent += 1
            findings.append(
                Finding(
                    fact=f"{member.name} at {there} does not answer: {problem}",
                    consequence=count_heard(len(config.members), silent),
                    remedy="start kubevip there, and open the ports that `kubevip plan` lists in its firewall",
                )
            )
        else:
            findings.append(Finding(fact=f"{member.name} listens at {there}"))
    return findings


async def _reach(here: Endpoint, there: Endpoint) -> str:
    """Connect to a member and leave again; return the problem, "" if it listens."""
    began = current_time()
    try:
        with new_connection(here) as connection, fail_after(CONNECT_SECONDS):
            await connect(connection, there)
    except TimeoutError:
        return f"no answer within {current_time() - began:.0f} s"
    except OSError as error:
        return os.strerror(error.errno or 0).lower()
    return ""
