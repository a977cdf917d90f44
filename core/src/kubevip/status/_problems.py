"""Derives the problems of a node from its status, as data: kind, objects, consequence and remedy."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, NamedTuple

from kubevip.status._reading import items, number, part, rows, text
from kubevip.status._words import clock, printable, span

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip.status._reading import Row

MOST_NAMED = 3  # objects in one message; more are counted
MOST_OF_A_SERVICE = 30  # problems that one service reports of its objects
DIGEST_LENGTH = 8


class ProblemDetail(NamedTuple):  # not of attrs: that import would double the time of `kubevip status`
    """One problem of a node. Programs decide by `kind` and `objects`; the texts are for people, and may change.

    A service reports problems of its own as `status()["problem_details"]`, a list of `ProblemDetail._asdict()`.
    """

    kind: str
    """A stable word, such as "no-majority"; the manual lists them."""
    objects: tuple[str, ...]
    """The names of the elections, members, addresses or backends that have the problem."""
    message: str
    consequence: str = ""
    remedy: str = ""
    is_urgent: bool = False
    """Whether clients notice the problem."""
    is_unready: bool = False
    """Whether the node takes no part, so that a roll-out waits. Never set for a problem that all nodes share."""


def problems_of(status: Row) -> list[ProblemDetail]:
    """Return the problems for which `kubevip status --check` fails, and the reasons for being unready."""
    found = [*_of_configuration(status), *_of_elections(status), *_of_services(status)]
    found += [*_of_vips(status), *_of_listeners(status), *_of_groups(status)]
    return [it._replace(message=printable(it.message)) for it in found]


def _of_configuration(status: Row) -> Iterator[ProblemDetail]:
    refused = part(part(status, "config"), "refused")
    at = clock(number(refused, "at"), number(status, "time"))
    for problem in items(refused, "problems"):
        consequence = "the daemon goes on with the last good configuration, and no edit takes effect"
        remedy = "correct the file; `kubevip check FILE` says whether it is good"
        yield ProblemDetail("config-refused", (), f"last configuration refused {at}: {problem}", consequence, remedy)
    for problem in items(status, "problems"):
        yield ProblemDetail("config-item", (), str(problem), remedy="correct the configuration at that place")
    if reason := text(status, "unfenced"):
        message = f"unfenced: {reason}; a frozen process may keep its addresses longer than its lease"
        yield ProblemDetail("unfenced", (), message, remedy="let kubevip use nf_tables")


def _of_elections(status: Row) -> Iterator[ProblemDetail]:
    own_digest = text(part(status, "config"), "digest")[:DIGEST_LENGTH]
    for election in rows(status, "elections"):
        name = text(election, "name", "?")
        if election.get("waiting"):
            yield _waiting(election, name)
        for member in rows(election, "members"):
            yield from _of_member(member, election, own_digest)
        for warning in items(election, "warnings"):
            yield ProblemDetail("election-warning", (name,), f"election {name}: {warning}")


def _waiting(election: Row, name: str) -> ProblemDetail:
    missing = part(election, "missing") or part(election, "waiting")
    members = ", ".join(
        f"{text(it, 'name', '?')} at {text(it, 'address', '?')} ({text(it, 'why', 'no answer')})"
        for it in rows(missing, "members")
    )
    kind, message = "election-waits", f"waiting for {text(election, 'waiting').removeprefix('waiting for ')}"
    if members:
        count = text(missing, "for", "1")
        needed = "1 more member is" if count == "1" else f"{count} more members are"
        kind, message = "no-majority", f"no majority, so this node holds no address: {needed} needed of {members}"
    consequence = "clients depend on the other nodes, which may wait as well"
    remedy = "bring back what it waits for; `kubevip doctor` examines the connections"
    return ProblemDetail(kind, (name,), message, consequence, remedy, is_urgent=True, is_unready=True)


def _of_member(member: Row, election: Row, own_digest: str) -> Iterator[ProblemDetail]:
    name, digest = text(member, "name", "?"), text(member, "config")[:DIGEST_LENGTH]
    who, address = f"election {text(election, 'name', '?')}: member {name}", text(member, "address", "?")
    why = f" ({text(member, 'problem')})" if text(member, "problem") else ""
    consequence, remedy = "the group cannot count on this member", "run `kubevip doctor` there"
    if text(member, "state") in ("", "unreachable", "unknown"):
        heard, _, voters = text(election, "quorum").partition("/")
        if heard.isdecimal() and voters.isdecimal() and int(heard) == int(voters) // 2 + 1:
            consequence = "one more failure costs the majority, and with it every address"
        remedy = f"see whether that machine runs, then {remedy}"
        yield ProblemDetail("member-silent", (name,), f"{who} at {address} is not heard{why}", consequence, remedy)
    elif why:
        message = f"{who} at {address} is heard and cannot be spoken to{why}"
        yield ProblemDetail("member-unreachable", (name,), message, consequence, remedy)
    elif digest and own_digest and digest != own_digest:
        message = f"{who} has other members, groups, virtual IPs or load balancers in its file ({digest})"
        remedy = "give all members the same file; kubevip reads it again by itself"
        yield ProblemDetail("member-differs", (name,), message, consequence, remedy)


def _of_services(status: Row) -> Iterator[ProblemDetail]:
    for table, good_state in (("services", "open"), ("agents", "running")):
        for it in rows(status, table):
            name, state, detail = text(it, "name"), text(it, "state", "open"), part(it, "detail")
            what = f"{text(it, 'kind')} {name}"
            if state not in ("open", good_state):
                message = f"{what} is {state}" + (f": {text(it, 'problem')}" if text(it, "problem") else "")
                remedy = "mend that cause; the log has more"
                yield ProblemDetail("service-closed", (name,), message, remedy=remedy, is_unready=table == "services")
            if why := text(detail, "unready"):
                yield ProblemDetail("source-unread", (name,), f"{name}: {why}", is_unready=True)
            for problem in items(detail, "problems")[:MOST_OF_A_SERVICE]:
                yield ProblemDetail("service-problem", (name,), f"{what}: {problem}")
            for row in rows(detail, "problem_details")[:MOST_OF_A_SERVICE]:
                yield ProblemDetail(
                    text(row, "kind", "service-problem"),
                    tuple(map(str, items(row, "objects"))),
                    f"{what}: {text(row, 'message')}",
                    text(row, "consequence"),
                    text(row, "remedy"),
                    row.get("is_urgent") is True,
                    row.get("is_unready") is True,
                )


def find_groups_with_many_holders(status: Row) -> set[str]:
    """Return the names of the groups that every fit node holds; a node knows nothing of their other holders."""
    return {text(it, "name") for it in rows(status, "groups") if it.get("has_many_holders") is True}


def _of_vips(status: Row) -> Iterator[ProblemDetail]:
    vips, shared = rows(status, "vips"), find_groups_with_many_holders(status)
    by_health: defaultdict[tuple[str, str, bool], list[str]] = defaultdict(list)
    for it in vips:
        health = part(it, "health")
        level, is_shared = text(health, "level", "good"), text(it, "group") in shared
        by_health[level, text(health, "reason"), is_shared and level == "failed"].append(text(it, "name"))
    for (level, reason, is_unserved), names in by_health.items():
        which = _name_some(names, "vip")
        if is_unserved:  # one of many holders may keep the address
            message = f"this node cannot serve {which}: {reason}"
            yield ProblemDetail("vip-failed", tuple(names), message, "other nodes have to serve its clients")
        elif level == "failed":
            message = f"this node cannot hold {which}: {reason}"
            yield ProblemDetail("vip-failed", tuple(names), message, "another member has to hold it")
        elif level != "good":
            verb = "is" if len(names) == 1 else "are"
            yield ProblemDetail("vip-degraded", tuple(names), f"{which} {verb} {level}: {reason}")
        elif reason:  # another node would do no better
            yield ProblemDetail("vip-warning", tuple(names), f"{which}: {reason}")
    unheld = [it for it in vips if not text(it, "holder") and text(it, "group") not in shared]
    if in_use := tuple(text(it, "name") for it in unheld if part(it, "health").get("is_in_use") is True):
        message = f"another machine or program has {_name_some(in_use, 'vip')}, and is not part of the election"
        consequence = "clients reach that machine or program"
        remedy = "if it should elect with this node, mend the election; else give it another address"
        yield ProblemDetail("vip-unheld", in_use, message, consequence, remedy, is_urgent=True)
    if vacant := tuple(text(it, "name") for it in unheld if part(it, "health").get("is_in_use") is not True):
        message = f"nobody holds {_name_some(vacant, 'vip')}, as far as this node knows"
        consequence = "clients get no answer there, unless a machine outside the election has the address"
        remedy = "run `kubevip doctor` on the members to learn why"
        yield ProblemDetail("vip-unheld", vacant, message, consequence, remedy, is_urgent=True)


def _of_listeners(status: Row) -> Iterator[ProblemDetail]:
    for listener in rows(status, "listeners"):
        name = text(listener, "name", "?")
        if problem := text(listener, "problem"):
            message = f"listener {name} on {text(listener, 'on')}: {problem}"
            yield ProblemDetail("listener-failed", (name,), message, is_urgent=True)
        if down := describe_down_backends(listener, number(status, "time")):
            used = sum(it.get("weight") != 0 for it in rows(listener, "backends"))
            more = f"; and {len(down) - MOST_NAMED:,} more" if len(down) > MOST_NAMED else ""
            message = f"listener {name}: {'; '.join([*down.values()][:MOST_NAMED])}{more}"
            is_dark = len(down) == used
            served = f"{used - len(down):,} of {used:,} backends serve the clients meanwhile"
            consequence = "clients get no answer until a backend is up" if is_dark else served
            remedy = "start the backend, or take it out of the load balancer"
            yield ProblemDetail("backend-down", tuple(down), message, consequence, remedy, is_urgent=is_dark)


def describe_down_backends(listener: Row, now: float | None) -> dict[str, str]:
    """Return a few words for each backend that is down, by its name. A drained backend may be down."""
    described: dict[str, str] = {}
    for it in rows(listener, "backends"):
        if it.get("is_up") is not True and it.get("weight") != 0:
            name, since, reason = text(it, "name", "?"), number(it, "since"), text(it, "reason")
            how_long = f" {span(now - since, units=1)}" if since is not None and now is not None else ""
            described[name] = f"{name} down{how_long}" + (f": {reason}" if reason else "")
    return described


def _of_groups(status: Row) -> Iterator[ProblemDetail]:
    groups = rows(status, "groups")
    # A group's problem is often that of one of its addresses, which is listed already.
    reasons = {text(it, "name"): text(part(it, "health"), "reason") for it in rows(status, "vips")}
    listed = {*reasons.values(), *(f"vip {name}: {reason}" for name, reason in reasons.items())}
    by_problem: defaultdict[str, list[str]] = defaultdict(list)
    for it in groups:
        if (problem := text(it, "problem")) and problem not in listed:
            by_problem[problem].append(text(it, "name"))
    for problem, names in by_problem.items():
        message = f"{_name_some(names, 'group')}: {problem}"
        yield ProblemDetail("group-unfit", tuple(names), message, "a fitter node is preferred")
    if alone := tuple(text(it, "name") for it in groups if it.get("has_spare") is False):
        message = f"no other node can take over {_name_some(alone, 'group')}; `kubevip status` on the others says why"
        yield ProblemDetail("no-spare", alone, message, "a failure of this node silences its addresses")


def _name_some(names: Sequence[str], noun: str) -> str:
    """Name one object, or count several and name the first: "vip web", "12 vips, such as a, b, c"."""
    if len(names) == 1:
        return f"{noun} {names[0]}"
    return f"{len(names):,} {noun}s, such as {', '.join(names[:MOST_NAMED])}"
