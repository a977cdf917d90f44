"""Combines the problems of all members for `kubevip status`, so that none is listed twice."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kubevip.status import ProblemDetail, ProblemKind, Status, group_by_cause, problems_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from kubevip_daemon._cli.cluster_status import Others

#: This node's status says these things better, or they are no problems.
_NOT_REPEATED = (ProblemKind.VIP_UNHELD, ProblemKind.MEMBER_DIFFERS, ProblemKind.SOURCE_UNREAD)
#: The problems of objects that all members see, each with its own reasons and times.
_SHARED = (ProblemKind.MEMBER_SILENT, ProblemKind.BACKEND_DOWN, ProblemKind.ROUTE_DOWN)
#: If several members have such a problem with the same objects, it has one cause, although the details differ.
_JOINED = (ProblemKind.BACKEND_DOWN, ProblemKind.LISTENER_FAILED)


class Cause(NamedTuple):
    """A problem that no other one explains, and the messages of the problems that follow from it."""

    problem: ProblemDetail
    effects: Sequence[str] = ()


def _identify_problems(status: Status) -> Iterator[tuple[object, ProblemDetail]]:
    """Yield each problem after what its reports share. A member's own fault shares a line only if no detail is lost.

    Each listener is examined alone, because the objects of BACKEND_DOWN do not include it.
    """
    listeners = [(it.name, Status(time=status.time, listeners=(it,))) for it in status.listeners]
    for listener, section in [("", status._replace(listeners=())), *listeners]:
        for problem in problems_of(section):
            detail = "" if problem.kind in _SHARED else problem.message
            yield (problem.kind, listener, frozenset(problem.objects), problem.is_urgent, detail), problem


def list_problems(own: Status, others: Others) -> list[str]:
    """Return the problems that only other members have, each after the names of these members."""
    known = dict(_identify_problems(own))
    found: dict[object, dict[str, list[str]]] = {}  # the messages of each member, by identity
    for name, status in others.statuses.items():
        for identity, problem in _identify_problems(status):
            if problem.kind not in _NOT_REPEATED and identity not in known:
                found.setdefault(identity, {}).setdefault(name, []).append(problem.message)
    lines = [f"on {', '.join(nodes)}: {message}" for nodes in found.values() for message in nodes[min(nodes)]]
    return lines + [it.message for it in _list_unasked(own, others)]


def list_causes(own: Status, others: Others) -> list[Cause]:
    """Return the problems of all members by cause, those that clients notice first."""
    reports: dict[object, dict[str, ProblemDetail]] = {}  # each member's words for a problem, by identity
    cause_of: dict[object, object] = {}  # only one member may see a cause: a standby does not list the backends
    first_of: dict[object, object] = {}  # the first identity for each kind in `_JOINED` and its objects
    for name, status in {own.node: own, **others.statuses}.items():
        ignored = (ProblemKind.SOURCE_UNREAD,) if status is own else _NOT_REPEATED
        identities = {problem: it for it, problem in _identify_problems(status) if problem.kind not in ignored}
        for problem, identity in identities.items():
            reports.setdefault(identity, {}).setdefault(name, problem)
        for cause, effects in group_by_cause(list(identities), status).items():
            identity = identities[cause]
            if cause.kind in _JOINED:
                first = first_of.setdefault((cause.kind, frozenset(cause.objects), cause.is_urgent), identity)
                _link(identity, first, cause_of)
            for effect in effects:
                _link(identities[effect], identity, cause_of)

    described = {identity: _describe(by_member, own.node) for identity, by_member in reports.items()}
    effects_of = {identity: list[str]() for identity in reports if identity not in cause_of}
    for identity in filter(cause_of.__contains__, reports):
        effects_of[_find_root(identity, cause_of)].append(described[identity].message)
    causes = [Cause(described[identity], effects) for identity, effects in effects_of.items()]
    causes += map(Cause, _list_unasked(own, others))
    return sorted(causes, key=lambda it: not it.problem.is_urgent)


def _link(effect: object, cause: object, cause_of: dict[object, object]) -> None:
    """Record the cause of a problem, unless it has one already, or the two would explain each other."""
    root = _find_root(cause, cause_of)
    if root != effect:
        cause_of.setdefault(effect, root)


def _find_root(identity: object, cause_of: Mapping[object, object]) -> object:
    while identity in cause_of:
        identity = cause_of[identity]
    return identity


def _describe(by_member: Mapping[str, ProblemDetail], own: str) -> ProblemDetail:
    """Return this node's words for a problem, or else another member's, after the names of those that have it."""
    if own in by_member:
        return by_member[own]
    problem = by_member[min(by_member)]
    return problem._replace(message=f"on {', '.join(by_member)}: {problem.message}")


def _list_unasked(own: Status, others: Others) -> Iterator[ProblemDetail]:
    """Yield a problem for each member that has not answered, unless the election reports it already."""
    silent = {member.name for election in own.elections for member in election.members if not member.is_heard}
    for name, error in others.errors.items():
        if name not in silent:
            message = f"{name} cannot be asked: {error}"
            remedy = "check that the machine is running, then run `kubevip doctor` there"
            yield ProblemDetail(ProblemKind.MEMBER_UNREACHABLE, (name,), message, remedy=remedy)
