"""`kubevip lab idle`: measures the CPU time, memory and disk writes of every process of an idle test cluster.

Each node has a keeper, a control process, and workers (which carry the traffic). The subject is the program under test.
"""

from __future__ import annotations

import time
from time import monotonic
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.errors import KubevipError
from kubevip_lab._rounds.round import wait_until_ready
from kubevip_lab._rounds.show import Result, Show, table_line
from kubevip_lab._watch.usage import Usage, usage
from kubevip_lab._watch.watch import open_watch

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_lab._network.lab import Lab

_SETTLE_SECONDS = 3.0
#: With Services, wait until each has its address, and the nodes have saved their copies of the cluster's objects. The
#: last save comes up to a minute after the last change.
_SERVICES_SETTLE_SECONDS = 65.0
_EACH_SERVICE_SECONDS = 0.05
_WIDTHS = (6, 9, 8, 7, 9, 9, 9, 11, 9)
_HEADINGS = ("NODE", "ROLE", "PROCESS", "CPU", "RESIDENT", "SHARED/N", "PRIVATE", "SWITCHES/S", "WRITTEN")


@frozen(kw_only=True)
class ProcessAtRest:
    """One process. Memory in megabytes of a million bytes; `process` is "keeper", "control" or "worker"."""

    node: str
    role: str
    process: str
    cpu_percent: float
    resident_mb: float
    proportional_mb: float
    private_mb: float
    switches_per_second: float
    written_bytes: int


@frozen(kw_only=True)
class AtRest(Result):
    """All processes of a subject over `seconds`."""

    subject: str
    timing: str
    seconds: float
    processes: tuple[ProcessAtRest, ...]

    @property
    def is_good(self) -> bool:
        """Whether nothing was written to a disk."""
        return all(each.written_bytes == 0 for each in self.processes)

    def summary(self) -> Iterator[str]:
        """Yield a line for each process, after a heading."""
        yield table_line(_HEADINGS, _WIDTHS)
        for each in self.processes:
            memory = (f"{size:.1f} MB" for size in (each.resident_mb, each.proportional_mb, each.private_mb))
            rest = (f"{each.switches_per_second:.0f}", f"{each.written_bytes} B")
            cells = (each.node, each.role, each.process, f"{each.cpu_percent:.2f} %", *memory, *rest)
            yield table_line(cells, _WIDTHS)


def measure_at_rest(lab: Lab, show: Show, *, seconds: float, timeout: float, timing: str, services: int = 0) -> AtRest:
    """Wait until the nodes are ready, then measure their processes for `seconds` without sending any request.

    :param services: how many Services the nodes serve.
    :raises KubevipError: the nodes are not ready within `timeout` seconds or do not stay ready, or a process exits.
    """
    with open_watch(lab, 0.01) as watch:
        holder = wait_until_ready(lab, watch, timeout)
    show.report_progress(f"{holder} holds the address; measuring for {seconds:.0f} s")
    settle_seconds = _SERVICES_SETTLE_SECONDS + services * _EACH_SERVICE_SECONDS if services else _SETTLE_SECONDS
    time.sleep(settle_seconds)  # noqa: TID251 - there is no event loop here
    processes = {node: processes_of(lab, node) for node in lab.nodes}
    before = {pid: usage(pid) for pids in processes.values() for pid in pids}
    began = monotonic()
    time.sleep(seconds)  # noqa: TID251 - as above
    try:
        after = {pid: usage(pid) for pid in before}
    except OSError as error:
        raise KubevipError(f"a process of a node ended while nothing happened: {error.filename}") from error
    took = monotonic() - began
    trouble = lab.subject.trouble()
    if trouble:
        raise KubevipError(f"the nodes did not stay ready while nothing happened: {trouble}")
    return AtRest(
        subject=lab.subject.name,
        timing=timing,
        seconds=round(took, 1),
        processes=tuple(
            _at_rest(node, "holder" if node == holder else "follower", kind, before[pid], after[pid], took)
            for node, pids in processes.items()
            for pid, kind in pids.items()
        ),
    )


def processes_of(lab: Lab, node: str) -> dict[int, str]:
    """Return the role of each process of the node, by its pid."""
    daemon = lab.subject.daemons[node]
    known = {lab.subject.control_process(node): "control", daemon.pid: "keeper"}
    return {pid: known.get(pid, "worker") for pid in daemon.tree()}


def _at_rest(node: str, role: str, process: str, before: Usage, after: Usage, seconds: float) -> ProcessAtRest:
    return ProcessAtRest(
        node=node,
        role=role,
        process=process,
        cpu_percent=round(100 * (after.cpu_seconds - before.cpu_seconds) / seconds, 2),
        resident_mb=round(after.resident_bytes / 1e6, 1),
        proportional_mb=round(after.proportional_bytes / 1e6, 1),
        private_mb=round(after.private_bytes / 1e6, 1),
        switches_per_second=round(after.count_switches_since(before) / seconds, 1),
        written_bytes=after.written_bytes - before.written_bytes,
    )
