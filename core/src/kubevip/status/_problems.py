"""Derives the problems of a node from its status, each with its kind, objects, consequence and remedy.

`kubevip status`, `kubevip doctor`, the status page and the probes all call `problems_of`, so they agree on what is
wrong. Each `_of_...` function examines one table of the status. A service is one configured plugin.
"""

from __future__ import annotations

import math
import re
from collections import defaultdict
from enum import StrEnum
from typing import TYPE_CHECKING

from kubevip.status._json import read_row, read_status
from kubevip.status._rows import MissingRow, ProblemDetail, ServiceDetail, Status
from kubevip.status._words import clock, list_some, printable, span

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from kubevip.status._rows import ElectionRow, ListenerRow, MemberRow, ServiceRow

MAX_NAMED = 3  # objects in one message; more are counted
MAX_PROBLEMS_PER_SERVICE = 30  # problems that one service reports of its objects
DIGEST_LENGTH = 8
_NOT_A_MEMBER = ", and is not part of the election"


class ProblemKind(StrEnum):
    """The kinds of problems that the core finds. Plugins declare further kinds in `Provider.problem_kinds`."""

    CONFIG_REFUSED = "config-refused"  #: The newest configuration was refused, and an older one is in effect.
    CONFIG_ITEM = "config-item"  #: An item of the configuration is left out, or has a warning.
    CERTIFICATE = "certificate"  #: A certificate has expired, expires soon, or does not fit its use.
    UPGRADE_FAILED = "upgrade-failed"  #: An upgrade has failed, because the installed version cannot start.
    UNFENCED = "unfenced"  #: The kernel would not block a virtual IP's traffic when its lease expires.
    NO_MAJORITY = "no-majority"  #: This node hears from too few members to have a quorum.
    ELECTION_WAITS = "election-waits"  #: An election waits for something other than a quorum, such as its server.
    ELECTION_WARNING = "election-warning"  #: An election works, but reports a warning.
    MEMBER_SILENT = "member-silent"  #: This node receives no messages from a member.
    MEMBER_UNREACHABLE = "member-unreachable"  #: This node hears a member, but cannot send to it.
    MEMBER_DIFFERS = "member-differs"  #: A member's configuration differs from this node's.
    SERVICE_CLOSED = "service-closed"  #: A service or an agent does not run.
    SERVICE_PROBLEM = "service-problem"  #: A service reports a problem, and does not specify the problem's kind.
    SOURCE_UNREAD = "source-unread"  #: A source has published nothing yet, or an agent is not ready yet.
    VIP_FAILED = "vip-failed"  #: This node cannot hold an address.
    VIP_DEGRADED = "vip-degraded"  #: This node can serve an address only in part.
    VIP_WARNING = "vip-warning"  #: An address works, but one of its announcers reports a warning.
    VIP_UNHELD = "vip-unheld"  #: No member holds an address.
    LISTENER_FAILED = "listener-failed"  #: A listener cannot serve its clients.
    LISTENER_AT_RISK = "listener-at-risk"  #: A listener's file is invalid, or a backend's name no longer resolves.
    ROUTE_DOWN = "route-down"  #: No backend of a route is up.
    BACKEND_DOWN = "backend-down"  #: Backends of a listener are down.
    GROUP_UNFIT = "group-unfit"  #: This node's fitness for a group is reduced.
    NO_SPARE = "no-spare"  #: No other node can take over a group.


def problems_of(status: Status | Mapping[str, object]) -> list[ProblemDetail]:
    """Return all problems of the node whose status is `status`.

    The list has the problems that make `kubevip status --check` fail. Those that also make the node unready are marked
    with `is_unready`.
    """
    status = read_status(status)
    finders = (_of_configuration, _of_elections, _of_services, _of_vips, _of_listeners, _of_groups, _of_certificates)
    return [it._replace(kind=str(it.kind), message=printable(it.message)) for find in finders for it in find(status)]


def list_unready_reasons(status: Status | Mapping[str, object]) -> list[str]:
    """Return one line for each reason why the node's readiness probe fails.

    A node that cannot vote yet after its start has no problem, and may serve. But it is not ready, because a rolling
    restart that stopped the next node now would cost the quorum.
    """
    status = read_status(status)
    reasons = [it.message for it in problems_of(status) if it.is_unready]
    for election in status.elections:
        if election.silent_seconds_left:
            seconds = math.ceil(election.silent_seconds_left)
            reason = f"election {election.name}: this node has just started, and cannot vote for another {seconds} s"
            reasons.append(printable(reason))
    return reasons


def _of_configuration(status: Status) -> Iterator[ProblemDetail]:
    refused = status.config.refused
    if refused:
        consequence = "the daemon keeps the last valid configuration, and no edit takes effect"
        remedy = "correct the file; `kubevip check FILE` validates it"
        for problem in refused.problems:
            message = f"last configuration refused {clock(refused.at, status.time)}: {problem}"
            yield ProblemDetail(ProblemKind.CONFIG_REFUSED, (), message, consequence, remedy)
    for problem in status.problems:
        yield ProblemDetail(ProblemKind.CONFIG_ITEM, (), problem, remedy="correct the configuration at that place")
    if status.failed_upgrade:
        message = f"the upgrade has failed, and the installed version cannot start: {status.failed_upgrade}"
        consequence = "this node may not come back after a restart"
        remedy = "fix that cause or install the running version again, and then run `kubevip reload --upgrade`"
        yield ProblemDetail(ProblemKind.UPGRADE_FAILED, (), message, consequence, remedy)
    if status.unfenced:
        message = f"unfenced: {status.unfenced}; a frozen process may keep its addresses longer than its lease"
        yield ProblemDetail(ProblemKind.UNFENCED, (), message, remedy="let kubevip use nf_tables")


def _of_elections(status: Status) -> Iterator[ProblemDetail]:
    for election in status.elections:
        if election.waiting:
            yield _waiting(election)
        for member in election.members:
            yield from _of_member(member, election, status.config.digest)
        for warning in election.warnings:
            yield ProblemDetail(ProblemKind.ELECTION_WARNING, (election.name,), f"election {election.name}: {warning}")


def _waiting(election: ElectionRow) -> ProblemDetail:
    """Return the problem of an election that waits, for a quorum or for something else such as its server."""
    kind = ProblemKind.ELECTION_WAITS
    message = str(election.waiting)
    if not message.startswith("waiting "):  # some elections name only what they wait for
        message = f"waiting for {message}"
    missing = election.missing or election.waiting
    if isinstance(missing, MissingRow) and missing.members:
        members = ", ".join(f"{it.name} at {it.address} ({it.why or 'no answer'})" for it in missing.members)
        needed = "1 more member is" if missing.for_ == 1 else f"{missing.for_} more members are"
        kind = ProblemKind.NO_MAJORITY
        message = f"no quorum, so this node holds no address: {needed} needed from {members}"
    consequence = "clients depend on the other nodes, which may have the same problem"
    remedy = "restore what the election waits for; `kubevip doctor` examines the connections"
    return ProblemDetail(kind, (election.name,), message, consequence, remedy, is_urgent=True, is_unready=True)


def _of_member(member: MemberRow, election: ElectionRow, own_digest: str) -> Iterator[ProblemDetail]:
    """Yield the problem of a member that is not heard, cannot be reached, or has another configuration."""
    name = member.name or "?"
    who = f"election {election.name}: member {name}"
    why = f" ({member.problem})" if member.problem else ""
    consequence = "this member cannot vote or take over"
    remedy = "run `kubevip doctor` there"
    if not member.is_heard:
        if election.voters and election.voters_heard == election.voters // 2 + 1:
            consequence = "one more failure loses the quorum, and with it every address"
        message = f"{who} at {member.address} is not responding{why}"
        remedy = f"check that the machine is running, then {remedy}"
        yield ProblemDetail(ProblemKind.MEMBER_SILENT, (name,), message, consequence, remedy)
    elif why:
        message = f"{who} at {member.address} can reach this node, but this node cannot reach it{why}"
        yield ProblemDetail(ProblemKind.MEMBER_UNREACHABLE, (name,), message, consequence, remedy)
    elif are_different(member.config, own_digest):
        message = f"{who} has a different configuration ({member.config})"
        consequence = "a failover to that member may change what clients get"
        remedy = "give all members the same configuration, with `kubevip apply` if the cluster uses that command"
        yield ProblemDetail(ProblemKind.MEMBER_DIFFERS, (name,), message, consequence, remedy)


def are_different(digest: str, other: str) -> bool:
    """Return whether two hashes of configurations differ in the digits that both have. 0.7.0 has only eight."""
    return not (digest.startswith(other) or other.startswith(digest))


def _of_services(status: Status) -> Iterator[ProblemDetail]:
    for service in status.services:
        yield from _of_service(service, is_needed=True)
    for agent in status.agents:
        yield from _of_service(agent, is_needed=False)


def _of_service(service: ServiceRow, *, is_needed: bool) -> Iterator[ProblemDetail]:
    """Yield the problems of one service. If it `is_needed`, the node is not ready while the service does not run."""
    names = (service.name,)
    what = f"{service.kind} {service.name}"
    detail = read_row(ServiceDetail, service.detail)
    if service.state not in ("open", "running"):
        message = f"{what} is {service.state}" + (f": {service.problem}" if service.problem else "")
        remedy = "fix that cause; the log has details"
        yield ProblemDetail(ProblemKind.SERVICE_CLOSED, names, message, remedy=remedy, is_unready=is_needed)
    if detail.unready:
        yield ProblemDetail(ProblemKind.SOURCE_UNREAD, names, f"{service.name}: {detail.unready}", is_unready=True)
    for problem in detail.problems[:MAX_PROBLEMS_PER_SERVICE]:
        yield ProblemDetail(ProblemKind.SERVICE_PROBLEM, names, f"{what}: {problem}")
    for own in detail.problem_details[:MAX_PROBLEMS_PER_SERVICE]:
        yield own._replace(kind=own.kind or ProblemKind.SERVICE_PROBLEM, message=f"{what}: {own.message}")


def _of_vips(status: Status) -> Iterator[ProblemDetail]:
    """Yield the problems of the virtual IPs. Addresses with the same health share one problem."""
    shared = {it.name for it in status.groups if it.has_many_holders}  # a node knows nothing of their other holders
    by_health: defaultdict[tuple[str, str, bool], list[str]] = defaultdict(list)
    for it in status.vips:
        is_unserved = it.group in shared and it.health.level == "failed"
        by_health[it.health.level, it.health.reason, is_unserved].append(it.name)
    for (level, reason, is_unserved), names in by_health.items():
        which = _name_some(names, "vip")
        if is_unserved:  # one of many holders may keep the address
            message = f"this node cannot serve {which}: {reason}"
            yield ProblemDetail(ProblemKind.VIP_FAILED, tuple(names), message, "other nodes have to serve its clients")
        elif level == "failed":
            message = f"this node cannot hold {which}: {reason}"
            yield ProblemDetail(ProblemKind.VIP_FAILED, tuple(names), message, "another member has to hold it")
        elif level != "good":
            verb = "is" if len(names) == 1 else "are"
            yield ProblemDetail(ProblemKind.VIP_DEGRADED, tuple(names), f"{which} {verb} {level}: {reason}")
        elif reason:  # another node would do no better
            yield ProblemDetail(ProblemKind.VIP_WARNING, tuple(names), f"{which}: {reason}")
    by_cause: defaultdict[tuple[bool, str], list[str]] = defaultdict(list)
    for vip in status.vips:
        if not vip.holder and vip.group not in shared:
            by_cause[vip.health.is_in_use, vip.health.down_reason].append(vip.name)
    for (is_in_use, reason), names in by_cause.items():
        yield _unheld(names, reason, is_in_use=is_in_use)


def _unheld(names: Sequence[str], reason: str, *, is_in_use: bool) -> ProblemDetail:
    """Return the problem of addresses without a holder. `reason` is what this node has seen on the network."""
    which = _name_some(names, "vip")
    if is_in_use:
        message = f"another machine or program has {which}" + (f": {reason}" if reason else _NOT_A_MEMBER)
        consequence = "clients reach that machine or program"
        remedy = "if that machine should be a member, fix its election settings; otherwise give it another address"
    else:
        message = f"nobody holds {which}" + (f": {reason}" if reason else ", as far as this node knows")
        consequence = "clients get no answer there, unless a machine outside the election has the address"
        remedy = "run `kubevip doctor` on the members to learn why"
    return ProblemDetail(ProblemKind.VIP_UNHELD, tuple(names), message, consequence, remedy, is_urgent=True)


def _of_listeners(status: Status) -> Iterator[ProblemDetail]:
    """Yield the problems of the listeners, and of their routes and backends."""
    for listener in status.listeners:
        if listener.problem:
            reason = listener.problem.removeprefix(f"load balancer {listener.name!r} ")  # a proxy may name it too
            message = f"load balancer {listener.name} on {listener.on}: {reason}"
            yield ProblemDetail(ProblemKind.LISTENER_FAILED, (listener.name,), message, is_urgent=True)
        if listener.warning:
            message = f"load balancer {listener.name} on {listener.on}: {listener.warning}"
            consequence = "" if listener.problem else "some of its clients may fail, now or later"
            yield ProblemDetail(ProblemKind.LISTENER_AT_RISK, (listener.name,), message, consequence)
        down_routes = [it.name for it in listener.routes if it.backends and not it.backends_up]
        if down_routes:
            message = f"load balancer {listener.name}: no backend of {_name_some(down_routes, 'route')} is up"
            consequence = "requests for that route fail"
            remedy = "start one of its backends"
            yield ProblemDetail(
                ProblemKind.ROUTE_DOWN, (listener.name, *down_routes), message, consequence, remedy, is_urgent=True
            )
        up, wanted = listener.count_backends()
        if up < wanted:
            down = describe_down_backends(listener, status.time)
            message = f"load balancer {listener.name}: {list_some([*down.values()], separator='; ')}"
            is_all_down = not up
            served = f"{up:,} of {wanted:,} backends are up"
            consequence = "clients get no answer until a backend is up" if is_all_down else served
            remedy = "start the backend, or fix its address; if only some backends should be up, set expectHealthy"
            yield ProblemDetail(
                ProblemKind.BACKEND_DOWN, tuple(down), message, consequence, remedy, is_urgent=is_all_down
            )


def describe_down_backends(listener: ListenerRow, now: float | None) -> dict[str, str]:
    """Return a few words for each backend that is down, by its name. A drained backend may be down."""
    described: dict[str, str] = {}
    for it in listener.backends:
        if not it.is_up and it.weight != 0:
            how_long = f" {span(now - it.since, units=1)}" if it.since is not None and now is not None else ""
            described[it.name] = f"{it.name} down{how_long}" + (f": {it.reason}" if it.reason else "")
    return described


def _of_groups(status: Status) -> Iterator[ProblemDetail]:
    """Yield the groups for which this node is less fit, and the groups that no other node could take over."""
    # A group's problem is often that of one of its addresses, which is listed already.
    # No field says which part has lowered a group's fitness, so only the same text shows that.
    listed = {(it.group, prefix + it.health.reason) for it in status.vips for prefix in ("", f"vip {it.name}: ")}
    by_problem: defaultdict[str, list[str]] = defaultdict(list)
    for it in status.groups:
        if it.problem and (it.name, it.problem) not in listed:
            by_problem[it.problem].append(it.name)
    for problem, names in by_problem.items():
        reason = re.sub(r"^listener ", "load balancer ", problem)  # the row keeps the word that scripts may expect
        message = f"{_name_some(names, 'group')}: {reason}"
        remedy = f"when the maintenance is over, run `kubevip drain --undo {status.node}`" if status.is_drained else ""
        yield ProblemDetail(ProblemKind.GROUP_UNFIT, tuple(names), message, "other nodes are preferred", remedy)
    alone = tuple(it.name for it in status.groups if it.has_spare is False)
    if alone:
        message = f"no other node can take over {_name_some(alone, 'group')}; `kubevip status` on the others says why"
        yield ProblemDetail(ProblemKind.NO_SPARE, alone, message, "if this node fails, its addresses are down")


def _of_certificates(status: Status) -> Iterator[ProblemDetail]:
    bad = sorted((it for it in status.certificates if it.problem), key=lambda it: it.expires_at or 0)
    consequence = "peers refuse a certificate that is not valid"
    remedy = "replace the file, or fix its automatic renewal; kubevip notices a new file within seconds"
    for it in bad[:MAX_PROBLEMS_PER_SERVICE]:
        problem = ProblemDetail(ProblemKind.CERTIFICATE, (it.file,), f"{it.file}: {it.problem}")
        is_missing = it.expires_at is None  # there is no file to replace
        yield problem if is_missing else problem._replace(consequence=consequence, remedy=remedy)
    others = tuple(it.file for it in bad[MAX_PROBLEMS_PER_SERVICE:])
    if others:
        message = f"{len(others):,} more certificates have problems; `kubevip check` lists them"
        yield ProblemDetail(ProblemKind.CERTIFICATE, others, message, consequence, remedy)


def _name_some(names: Sequence[str], noun: str) -> str:
    """Name one object, or count several and name the first: "vip web", "12 vips, such as a, b, c"."""
    if len(names) == 1:
        return f"{noun} {names[0]}"
    return f"{len(names):,} {noun}s, such as {', '.join(names[:MAX_NAMED])}"
