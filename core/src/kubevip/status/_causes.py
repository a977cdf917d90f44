"""Finds which problems of a node follow from another problem, so that people read about each cause once.

The rules use the kinds and objects of the problems, and the rows of the status.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip.status._problems import ProblemKind

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from kubevip.status._rows import ListenerRow, ProblemDetail, Status, VipRow

    #: The kind and an object of a problem. The object "" means any.
    _Key = tuple[str, str]

#: A node without a quorum also reports these problems. An announcer that hears no other node degrades its addresses.
_EFFECTS_OF_NO_QUORUM = (
    ProblemKind.MEMBER_SILENT,
    ProblemKind.MEMBER_UNREACHABLE,
    ProblemKind.VIP_UNHELD,
    ProblemKind.VIP_DEGRADED,
)
_LISTENER_KINDS = (ProblemKind.LISTENER_FAILED, ProblemKind.LISTENER_AT_RISK, ProblemKind.ROUTE_DOWN)


def group_by_cause(problems: Sequence[ProblemDetail], status: Status) -> dict[ProblemDetail, list[ProblemDetail]]:
    """Return each of the `problems` of a node that no other one explains, with the problems that follow from it.

    If only an effect is urgent, that effect is the key instead.

    Use this function to show problems to people. A program should read all of `problems_of` instead.
    """
    by_backends = _index_by_backends(problems)
    causes = _find_causes(problems, by_backends, status)
    cause_of: dict[ProblemDetail, ProblemDetail] = {}
    for problem in problems:
        if problem.kind == ProblemKind.BACKEND_DOWN:
            cause_of[problem] = by_backends[problem.objects]
        else:
            cause_of[problem] = _look_up_cause(problem, causes)
    grouped = {problem: list["ProblemDetail"]() for problem, cause in cause_of.items() if cause == problem}
    for problem, cause in cause_of.items():
        if cause != problem:
            grouped[cause_of[cause]].append(problem)  # a failed listener may itself follow from its backends
    return dict(_lead_with_urgent(cause, effects) for cause, effects in grouped.items())


def _lead_with_urgent(cause: ProblemDetail, effects: list[ProblemDetail]) -> tuple[ProblemDetail, list[ProblemDetail]]:
    """Put an effect first if clients notice only that, such as the route that has lost its last backend."""
    first, *others = sorted([cause, *effects], key=lambda it: not it.is_urgent)
    return (cause, effects) if first is cause else (first, others)


def _index_by_backends(problems: Sequence[ProblemDetail]) -> Mapping[tuple[str, ...], ProblemDetail]:
    """Return the worst problem for each set of backends that are down. Several listeners may share them.

    Nodes list their listeners in different orders, so sorting makes all of them choose the same one.
    """
    worst: dict[tuple[str, ...], ProblemDetail] = {}
    for problem in sorted(problems, key=lambda it: (not it.is_urgent, it.message)):
        if problem.kind == ProblemKind.BACKEND_DOWN:
            worst.setdefault(problem.objects, problem)
    return worst


def _look_up_cause(problem: ProblemDetail, causes: Mapping[_Key, ProblemDetail]) -> ProblemDetail:
    """Return the cause for each object of `problem`, or else for its kind; otherwise the problem itself."""
    names = problem.objects[:1] if problem.kind == ProblemKind.ROUTE_DOWN else problem.objects  # a listener, its routes
    if names and all((problem.kind, name) in causes for name in names):
        return causes[problem.kind, names[0]]
    return causes.get((problem.kind, ""), problem)


def _find_causes(
    problems: Sequence[ProblemDetail], by_backends: Mapping[tuple[str, ...], ProblemDetail], status: Status
) -> Mapping[_Key, ProblemDetail]:
    """Return the causes by the problems that they explain."""
    causes: dict[_Key, ProblemDetail] = {}
    failures: dict[str, ProblemDetail] = {}
    for problem in problems:
        if problem.kind == ProblemKind.NO_MAJORITY:
            causes |= {(kind, ""): problem for kind in _EFFECTS_OF_NO_QUORUM}
            causes |= {(ProblemKind.ELECTION_WARNING, name): problem for name in problem.objects}  # how to recover
        elif problem.kind == ProblemKind.LISTENER_FAILED and problem.objects:
            failures.setdefault(problem.objects[0], problem)
    vips = {vip.address: vip for vip in status.vips}
    unfit = {group.name: group.problem for group in status.groups if group.problem}
    for listener in status.listeners:
        cause = failures.get(listener.name) if listener.problem else None
        down = tuple(row.name for row in listener.backends if not row.is_up and row.weight != 0)
        if down in by_backends:
            causes[ProblemKind.ROUTE_DOWN, listener.name] = by_backends[down]
            if not listener.count_backends()[0]:
                cause = by_backends[down]
                causes |= {(kind, listener.name): cause for kind in _LISTENER_KINDS}
        if cause is not None:
            causes |= dict.fromkeys(_list_effects_on_fitness(listener, vips, unfit), cause)
    return causes


def _list_effects_on_fitness(
    listener: ListenerRow, vips: Mapping[str, VipRow], unfit: Mapping[str, str]
) -> Iterator[_Key]:
    """Yield the problems of the address and the groups of a listener that cannot serve.

    :param unfit: the problem of each group that has one.
    """
    vip = vips.get(listener.on.rpartition(":")[0].strip("[]"))
    if vip is not None:
        yield ProblemKind.VIP_DEGRADED, vip.name
    for group in unfit if vip is None else [vip.group]:  # without a virtual IP, it serves all groups
        # No field says which part has lowered a group's fitness, so only the same text shows that.
        if listener.problem and listener.problem in unfit.get(group, ""):
            yield ProblemKind.GROUP_UNFIT, group
