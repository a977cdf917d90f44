"""Finds which problems of a daemon follow from another problem, so that `kubevip doctor` reports each cause once.

The rules use only the kinds and objects of the problems, and the rows of the status.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip.status import ProblemKind

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip.status import ProblemDetail, Status

#: A node without a quorum also reports these problems.
_EFFECTS_OF_NO_QUORUM = (ProblemKind.MEMBER_SILENT, ProblemKind.MEMBER_UNREACHABLE, ProblemKind.VIP_UNHELD)
#: A node reports these problems when its firewall blocks the messages of its election.
_EFFECTS_OF_BLOCKED_ELECTION = (ProblemKind.NO_MAJORITY, ProblemKind.NO_SPARE, *_EFFECTS_OF_NO_QUORUM)
_LISTENER_KINDS = (ProblemKind.LISTENER_FAILED, ProblemKind.LISTENER_AT_RISK, ProblemKind.ROUTE_DOWN)


def split_effects_of_blocked_election(
    problems: Sequence[ProblemDetail],
) -> tuple[list[ProblemDetail], list[ProblemDetail]]:
    """Return the problems that follow from a firewall that blocks the election, and the other problems."""
    effects = [problem for problem in problems if problem.kind in _EFFECTS_OF_BLOCKED_ELECTION]
    others = [problem for problem in problems if problem.kind not in _EFFECTS_OF_BLOCKED_ELECTION]
    if any(problem.kind == ProblemKind.NO_MAJORITY for problem in effects):
        # The election takes the other members for lost, and may advise a recovery, which would cause split brain here.
        others = [problem for problem in others if problem.kind != ProblemKind.ELECTION_WARNING]
    return effects, others


def group_by_cause(problems: Sequence[ProblemDetail], status: Status) -> dict[ProblemDetail, list[ProblemDetail]]:
    """Return each problem that no other one explains, with the problems that follow from it."""
    causes = _find_causes(problems, status)
    cause_of = {problem: _look_up_cause(problem, causes) for problem in problems}
    grouped = {problem: list["ProblemDetail"]() for problem, cause in cause_of.items() if cause is None}
    for problem, cause in cause_of.items():
        if cause is not None:
            grouped[cause].append(problem)
    return grouped


def _look_up_cause(problem: ProblemDetail, causes: dict[tuple[str, str], ProblemDetail]) -> ProblemDetail | None:
    """Return the cause of `problem`, if there is one for its kind, or for each of its objects."""
    if (problem.kind, "") in causes:
        return causes[problem.kind, ""]
    names = problem.objects[:1] if problem.kind == ProblemKind.ROUTE_DOWN else problem.objects  # a listener, its routes
    found = [causes.get((problem.kind, name)) for name in names]
    return found[0] if found and all(found) else None


def _find_causes(problems: Sequence[ProblemDetail], status: Status) -> dict[tuple[str, str], ProblemDetail]:
    """Return the causes by the kind and the object of the problem that they explain. The object "" means any."""
    causes: dict[tuple[str, str], ProblemDetail] = {}
    by_backends: dict[tuple[str, ...], ProblemDetail] = {}
    for problem in problems:
        if problem.kind == ProblemKind.NO_MAJORITY:
            causes |= {(kind, ""): problem for kind in _EFFECTS_OF_NO_QUORUM}
        elif problem.kind == ProblemKind.BACKEND_DOWN:
            by_backends[problem.objects] = problem
    vips = {vip.address: vip for vip in status.vips}
    for listener in status.listeners:
        down = tuple(row.name for row in listener.backends if not row.is_up and row.weight != 0)
        cause = by_backends.get(down)
        if cause is None:
            continue
        causes[ProblemKind.ROUTE_DOWN, listener.name] = cause
        if not listener.count_backends()[0]:
            causes |= {(kind, listener.name): cause for kind in _LISTENER_KINDS}
            if vip := vips.get(listener.on.rpartition(":")[0].strip("[]")):
                causes[ProblemKind.VIP_DEGRADED, vip.name] = cause
                causes[ProblemKind.GROUP_UNFIT, vip.group] = cause
    return causes
