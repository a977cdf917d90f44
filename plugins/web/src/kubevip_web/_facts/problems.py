"""Says what is wrong and what to do about it: everything for which `kubevip status --check` fails."""

from __future__ import annotations

import re
from collections import defaultdict
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_observing.reading import items, part, rows, text

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    Row = Mapping[str, object]

NAMED = 3  # objects that one problem names; of more it says the number
MOST_SAID = 30  # problems that one service tells of its objects

_TOO_FEW = re.compile(r"waiting for (\d+) of (.+)")  # as raft says it


@frozen(kw_only=True)
class Problem:
    """One thing that is wrong; `is_urgent` where clients notice it. `nodes` are those that tell it."""

    what: str
    remedy: str = ""
    is_urgent: bool = False
    nodes: tuple[str, ...] = ()


def problems_of(status: Row) -> tuple[Problem, ...]:
    """Return the problems that a node knows of, but for addresses that nobody holds."""
    node = text(status, "node")
    found = [
        *_of_elections(status, node),
        *_of_vips(rows(status, "vips"), node),
        *_of_listeners(rows(status, "listeners")),
        *_of_services((*rows(status, "services"), *rows(status, "agents"))),
        *_of_configuration(status),
    ]
    said = " ".join(it.what for it in found)
    found += [
        Problem(what=f"Group {text(it, 'name')}: {problem}")
        for it in rows(status, "groups")
        if (problem := text(it, "problem")) and problem not in said  # often the reason of one of its addresses
    ]
    if alone := [text(it, "name") for it in rows(status, "groups") if it.get("has_spare") is False]:
        what = f"No other node can take over {_listed(alone, 'groups')} from {node}"
        found.append(Problem(what=what, remedy="`kubevip status` on the other nodes says why."))
    return tuple(dict.fromkeys(found))


def _of_elections(status: Row, node: str) -> Iterator[Problem]:
    own = text(part(status, "config"), "digest")
    for election in rows(status, "elections"):
        name, risk = text(election, "name"), _risk(text(election, "quorum"))
        yield from _waiting(election, node)
        for member in rows(election, "members"):
            who = f"{text(member, 'name') or 'A member'} ({text(member, 'address') or 'address unknown'})"
            problem = f": {said}" if (said := text(member, "problem")) else ""
            config = text(member, "config")
            if text(member, "state") in ("", "unreachable", "unknown"):
                yield Problem(
                    what=f"{who} is not heard{problem}",
                    remedy=f"See whether that machine runs, then run `kubevip doctor` there.{risk}",
                )
            elif problem:
                yield Problem(what=f"{who} is heard, but cannot be spoken to{problem}")
            elif config and own and config[:8] != own[:8]:
                yield Problem(
                    what=f"{who} has other members, groups, addresses or load balancers in its file",
                    remedy="Give all members the same file; kubevip reads it again by itself.",
                )
        yield from (Problem(what=f"Election {name}: {warning}") for warning in items(election, "warnings"))


def _risk(quorum: str) -> str:
    """Say what one more failure costs, where "2/3" members are heard: a majority is needed."""
    heard, _, voters = quorum.partition("/")
    is_last = heard.isdecimal() and voters.isdecimal() and int(heard) == int(voters) // 2 + 1
    return " One more failure costs the majority, and with it every address." if is_last else ""


def _waiting(election: Row, node: str) -> Iterator[Problem]:
    """Say why the node holds nothing, if its election is not settled."""
    waiting = part(election, "waiting")
    missing = text(waiting, "for") or "1"
    named = ", ".join(
        f"{text(it, 'name')} at {text(it, 'address')} ({text(it, 'why')})" for it in rows(waiting, "members")
    )
    if found := _TOO_FEW.fullmatch(text(election, "waiting")):
        missing, named = found[1], found[2]
    if named:
        more = "1 more member is" if missing == "1" else f"{missing} more members are"
        yield Problem(
            what=f"No majority, so {node} holds no address: {more} needed of {named}",
            remedy="Start these machines, and let them reach each other: `kubevip doctor` says what is wrong.",
            is_urgent=True,
        )
    elif election.get("waiting"):
        yield Problem(what=f"{node} holds no address yet: {text(election, 'waiting')}", is_urgent=True)


def vacancies(vips: Sequence[Row]) -> tuple[Problem, ...]:
    """Return the problem of addresses that nobody holds, if there are any."""
    vacant = [_named(it) for it in vips if not text(it, "holder")]
    if not vacant:
        return ()
    return (
        Problem(
            what=f"Nobody holds {_listed(vacant, 'addresses')}, as far as this node knows",
            remedy="Clients get no answer there. Run `kubevip doctor` on the members to learn why.",
            is_urgent=True,
        ),
    )


def _of_vips(vips: Sequence[Row], node: str) -> Iterator[Problem]:
    troubled: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
    for it in vips:
        health = part(it, "health")
        if reason := text(health, "reason"):
            troubled[text(health, "level"), reason].append(_named(it))
    for (level, reason), named in troubled.items():
        which = _listed(named, "addresses")
        if level == "failed":
            yield Problem(what=f"{node} cannot hold {which}: {reason}", remedy="Other members hold it meanwhile.")
        else:
            yield Problem(what=f"{which}: {reason}")


def _named(vip: Row) -> str:
    return f"{text(vip, 'name')} ({text(vip, 'address')})"


def _of_listeners(listeners: Sequence[Row]) -> Iterator[Problem]:
    for it in listeners:
        name = text(it, "name")
        if problem := text(it, "problem"):
            yield Problem(what=f"Load balancer {name} on {text(it, 'on')}: {problem}", is_urgent=True)
        backends = [it for it in rows(it, "backends") if it.get("weight") != 0]  # a drained one may be down
        down = [it for it in backends if it.get("is_up") is not True]
        if not down:
            continue
        reasons = ", ".join(dict.fromkeys(reason for it in down if (reason := text(it, "reason"))))
        which = _listed([text(it, "name") for it in down], "backends")
        is_all = len(down) == len(backends)
        yield Problem(
            what=f"Load balancer {name}: {'no backend is up: ' if is_all else ''}{which} {_is(down)} down"
            + (f" ({reasons[:300]})" if reasons else ""),
            remedy="Clients get no answer until one of them is up. Each is used as soon as it answers."
            if is_all
            else f"Clients are served by {len(backends) - len(down):,} of {len(backends):,} meanwhile.",
            is_urgent=is_all,
        )


def _of_services(services: Iterable[Row]) -> Iterator[Problem]:
    for it in services:
        name, state = f"{text(it, 'kind')} {text(it, 'name')}", text(it, "state")
        if state not in ("", "open", "running"):
            problem = f": {said}" if (said := text(it, "problem")) else ""
            yield Problem(what=f"The {name} is {state}{problem}", remedy="kubevip tries again by itself.")
        told = items(part(it, "detail"), "problems")
        yield from (Problem(what=f"{name}: {it}") for it in told[:MOST_SAID])


def _of_configuration(status: Row) -> Iterator[Problem]:
    refused = part(part(status, "config"), "refused")
    for problem in items(refused, "problems"):
        yield Problem(
            what=f"The newest configuration is refused: {problem}",
            remedy="The one before goes on. Correct the file; `kubevip check FILE` says whether it is good.",
        )
    yield from (Problem(what=str(problem)) for problem in items(status, "problems"))
    if (fence := text(status, "fence")).startswith("unfenced"):
        yield Problem(
            what=f"There is no fence ({fence.removeprefix('unfenced').strip(': ') or 'unfenced'})",
            remedy="A process that is frozen may keep its addresses for seconds. Let kubevip use nf_tables.",
        )


def _listed(names: Sequence[str], kind: str) -> str:
    """Name a few; of more say how many there are."""
    if len(names) <= NAMED:
        return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))
    return f"{len(names):,} {kind} ({', '.join(names[:NAMED])} ...)"


def _is(things: Sequence[object]) -> str:
    return "is" if len(things) == 1 else "are"
