"""Adds what the other members know to this node's status, so that `kubevip status` shows the whole cluster.

Only an address's holder knows since when and why it holds it, and the state of the load balancers on it.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, NamedTuple

from kubevip.errors import KubevipError
from kubevip.status import (
    ElectionRow,
    MemberRow,
    Status,
    part,
    read_status,
    text,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from kubevip.control import Client


class Others(NamedTuple):
    """The statuses of the other members, and the errors of those that have not answered, by name."""

    statuses: Mapping[str, Status] = {}
    errors: Mapping[str, str] = {}

    @classmethod
    def from_json(cls, answers: Mapping[str, object]) -> Others:
        """Read the result of `ask_others`."""
        errors = {name: error for name in answers if (error := text(part(answers, name), "error"))}
        return cls({name: read_status(it) for name, it in answers.items() if name not in errors}, errors)


def ask_others(client: Client) -> Mapping[str, object]:
    """Return the JSON status of each other member, or its "error"; nothing if the daemon cannot ask them."""
    try:
        answers = part({"answers": client.request("peers", {"verb": "status"})}, "answers")
    except KubevipError as error:  # this node's own status is still worth showing
        sys.stderr.write(f"kubevip: the other members were not asked: {error}\n")
        return {}
    return {name: part(answers, name).get("answer", answers[name]) for name in answers}


def merge(own: Status, others: Others) -> Status:
    """Return `own` with the rows that the other members know better. The result is only for the tables."""
    statuses = others.statuses
    held = {(name, vip.name): vip for name, status in statuses.items() for vip in status.vips if vip.is_held}
    by_any_holder = {vip_name: vip for (_, vip_name), vip in held.items()}  # VRRP may know no name of the holder
    listeners = [
        listener._replace(on=f"{listener.on} on {name}")
        for name, status in {own.node: own, **statuses}.items()
        for listener in status.listeners
    ]
    shared = {group.name for group in own.groups if group.has_many_holders}
    return own._replace(
        elections=tuple(_complete(election, others) for election in _mark_drained(own, others)),
        vips=tuple(
            vip
            if vip.is_held or vip.group in shared
            else held.get((vip.holder or "", vip.name)) or by_any_holder.get(vip.name, vip)
            for vip in own.vips
        ),
        listeners=tuple(listeners) if statuses else own.listeners,
    )


def _complete(election: ElectionRow, others: Others) -> ElectionRow:
    """Complete an election without a quorum, such as VRRP, in which a node knows its peers by address at best.

    The leader gets its name. The notes, which say what a single node cannot see, are left out.
    """
    if election.is_exclusive or not others.statuses:
        return election
    rows = ((name, row) for name, status in others.statuses.items() for row in status.elections)
    leaders = [name for name, row in rows if (row.name, row.leader) == (election.name, name)]
    is_named = election.leader in (None, *(member.name for member in election.members))
    return election._replace(leader=election.leader if is_named or not leaders else leaders[0], notes=())


def _mark_drained(own: Status, others: Others) -> Iterator[ElectionRow]:
    """Yield the elections, with "drained" in the state of each such member. Give members to one that names none."""
    statuses = {own.node: own, **others.statuses}
    drained = {name for name, status in statuses.items() if status.is_drained}
    is_named = any(member.name == own.node for election in own.elections for member in election.members)
    for number, election in enumerate(own.elections):
        members = election.members
        if number == 0 and not is_named and (others.statuses or others.errors):
            members += tuple(
                MemberRow(name=name, state="running", version=status.version, config=status.config.digest)
                for name, status in statuses.items()
            )
            members += tuple(MemberRow(name=name, state="unreachable") for name in others.errors)
        marked = (row._replace(state=f"{row.state}, drained") if row.name in drained else row for row in members)
        yield election._replace(members=tuple(marked))
