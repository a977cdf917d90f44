"""Describes the cluster for `kubevip status`, as one member sees it.

`_report.reporter` puts the results of these functions together. All results are JSON-compatible. A row calls a
non-voting member "guest", because that value is released.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

from kubevip import __version__
from kubevip_election_raft._consensus.choices.quorum import DELAYS
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.state.introductions import Membership
from kubevip_election_raft._consensus.values.epoch import count_of
from kubevip_election_raft._consensus.values.ready import Role
from kubevip_election_raft._machine.driver import describe_hung_disk, describe_probation
from kubevip_election_raft._report.missing_members import count_heard
from kubevip_election_raft._report.notices import (
    describe_configuration,
    describe_others,
    describe_overload,
    describe_wait,
)
from kubevip_election_raft._report.remedies import describe_lease_failures
from kubevip_election_raft._wire.tcp.sockets import Endpoint
from kubevip_election_raft._wire.transport import Transport

#: A member counts as unreachable after this much silence, which is three missed pings.
SILENT_SECONDS = 3.0


def describe_members(
    node: Node, transport: Transport, endpoints: Mapping[str, Endpoint], now: float, digest: str = ""
) -> dict[str, object]:
    """Return leader, term, quorum ("2/3": voters that answer and can vote, of all) and a row for each member.

    `epoch` is how often the cluster was recovered from a lost quorum.

    :param digest: the digest of this member's configuration.
    """
    state = node.state
    silent = silent_members(node, transport, now)
    witnesses = {record.name for record in node.records if record.is_witness}
    rows: list[dict[str, object]] = []
    for name in node.members:
        row: dict[str, object] = {"name": name, "address": str(endpoints[name]), "is_witness": name in witnesses}
        if name == node.process.name:
            row |= {"state": state.role.value, "heard_ms": None, "rtt_ms": None, "version": __version__}
            row["config"] = digest
        else:
            if name == state.leader:
                row["state"] = "leader"
            else:
                row["state"] = "unreachable" if name in silent else "follower"
            row |= _describe_link(transport, name, now)
        rows.append(row)
    rows += [_describe_non_voter(node, transport, name, endpoints, now) for name in node.non_voters]

    voters_heard = count_voters_heard(node, silent)
    return {
        "leader": state.leader,
        "term": state.term,
        "epoch": count_of(node.epoch),
        "quorum": f"{voters_heard}/{len(node.members)}",
        "voters": len(node.members),
        "voters_heard": voters_heard,
        "members": rows,
    }


def describe_waiting(
    node: Node, transport: Transport, endpoints: Mapping[str, Endpoint], now: float, *, is_from_init: bool = False
) -> dict[str, object]:
    """Return the fields that say what this member waits for; nothing if it does not wait.

    `waiting` says that the member waits to be added or replaced, or was removed. Without a quorum, it names the voters
    that do not answer or cannot vote. `missing` has those voters as data, and how many of them a quorum needs.
    """
    advice = describe_wait(node, endpoints[node.process.name], is_from_init=is_from_init)
    if advice:
        return {"waiting": advice}

    silent = silent_members(node, transport, now)
    missing = len(node.members) // 2 + 1 - count_voters_heard(node, silent)
    if node.state.role is Role.LEADER or node.state.leader is not None or missing <= 0:
        return {}
    reasons = {name: transport.links[name].problem or "no answer" for name in silent}
    for name in _list_unable_to_vote(node):
        reasons.setdefault(name, "cannot vote yet")
    lacking = [{"name": name, "address": str(endpoints[name]), "why": why} for name, why in reasons.items()]
    peers = ", ".join("{name} at {address} ({why})".format_map(it) for it in lacking)
    return {"waiting": f"waiting for {missing} of {peers}", "missing": {"for": missing, "members": lacking}}


def list_warnings(node: Node, transport: Transport, now: float, *, finds_itself: bool) -> list[str]:
    """Return the warnings about this member, about its connections, and about other members.

    :param finds_itself: the cluster is self-organizing, so no configuration lists its members.
    """
    warnings = [describe_overload(node), describe_hung_disk(node, now) or describe_probation(node)]
    warnings += describe_lease_failures(node)
    if not finds_itself:
        warnings.append(describe_configuration(node))
    warnings += transport.warnings
    if not finds_itself:
        warnings += describe_others(node, now)
    return [warning for warning in warnings if warning]


def describe_lost_voters(node: Node, transport: Transport, now: float, *, is_from_init: bool = False) -> str:
    """Name the command that frees the votes of members that have been silent for long; "" if there is none.

    Outside Kubernetes, nothing else tells a self-organizing cluster that a machine will not come back.
    """
    silent = silent_members(node, transport, now)
    lost = [name for name in silent if now - transport.heard_at(name) > DELAYS.lost_seconds]
    if not lost or node.state.leader is None:
        return ""
    command = "kubevip leave --lost" if is_from_init else "kubevip raft remove"
    return f"{lost[0]} does not answer, but keeps its vote. If it will not come back, run: {command} {lost[0]}"


def list_unreachable(node: Node, transport: Transport, now: float) -> list[str]:
    """Return the members whose rows say "unreachable"."""
    voters = [name for name in silent_members(node, transport, now) if name != node.state.leader]
    linked = [name for name in node.non_voters if name in transport.links]
    return [*voters, *[name for name in linked if now - transport.heard_at(name) > SILENT_SECONDS]]


def list_answering(transport: Transport) -> list[str]:
    """Return the members that accept this member's connections, whether or not they can talk to it."""
    return [name for name, link in transport.links.items() if link.has_answered]


def describe_move(node: Node, own: Endpoint) -> str:
    """Report that a member without a leader listens elsewhere than its cluster knows, with the remedy; else ""."""
    known = next((it.address for it in (*node.records, *node.non_voters.values()) if it.name == node.process.name), "")
    if node.state.leader is not None or known in ("", str(own.address)):
        return ""
    return (
        f"{node.process.name} has moved from {known} to {own.address}. If all members have moved, run here: kubevip "
        "raft locate ADDRESS, with the new address of any other one"
    )


def _describe_non_voter(
    node: Node, transport: Transport, name: str, endpoints: Mapping[str, Endpoint], now: float
) -> dict[str, object]:
    """Return the row of a non-voter. Non-voters have no connections to each other, so the row may lack timings."""
    is_witness = node.non_voters[name].is_witness
    row: dict[str, object] = {"name": name, "address": str(endpoints[name]), "is_witness": is_witness, "state": "guest"}
    if name not in transport.links:
        return row | {"heard_ms": None, "rtt_ms": None, "version": __version__ if name == node.process.name else ""}
    state = "guest" if now - transport.heard_at(name) <= SILENT_SECONDS else "unreachable"
    return row | {"state": state} | _describe_link(transport, name, now)


def _describe_link(transport: Transport, name: str, now: float) -> dict[str, object]:
    """Return the fields of a peer's row that its connection knows."""
    link = transport.links[name]
    heard = now - transport.heard_at(name)
    rtt = link.round_trip_seconds()
    # The log gets a member's new address only while there is a quorum.
    found_at: dict[str, object] = {"address": str(link.tried)} if link.connection is not None else {}
    return found_at | {
        "heard_ms": None if math.isinf(heard) else round(heard * 1000),
        "rtt_ms": None if rtt is None else round(rtt * 1000, 2),
        "version": link.software,
        "config": link.config,
        "problem": link.problem,
    }


def silent_members(node: Node, transport: Transport, now: float) -> list[str]:
    """Return the other voters that do not respond."""
    others = [name for name in node.members if name != node.process.name]
    return [name for name in others if now - transport.heard_at(name) > _silence_limit(node, name)]


def count_voters_heard(node: Node, silent: Sequence[str]) -> int:
    """Return how many voters answer and can vote, this one included."""
    return len({*node.members} - {*silent, *_list_unable_to_vote(node)})


def _list_unable_to_vote(node: Node) -> list[str]:
    """Return the voters whose disk is not in the log: those that came late, and those that were reinstalled."""
    unrecorded = [it.name for it in node.records if not it.disk_id and _waits_for_vote(node, it.name)]
    return [*unrecorded, *node.lost_disks.list_reinstalled()]


def _waits_for_vote(node: Node, name: str) -> bool:
    """Return whether a voter without a disk id came after the bootstrap, so that a leader must record its disk."""
    roster = node.roster
    if name == node.process.name:
        return roster.membership is Membership.DISK_UNKNOWN
    if roster.is_new:
        cluster = roster.introductions.existing_cluster
        return cluster is not None and any(it.name == name and not it.disk_id for it in cluster.members)
    received = roster.introductions.find(name)
    return received is not None and not received.introduction.names(received.process)


def why_nobody_leads(node: Node, silent: Sequence[str]) -> str:
    """Return why this member knows no holder, or "" if nothing prevents one.

    :param silent: the members that do not answer.
    """
    if node.roster.membership in (Membership.STRANGER, Membership.REPLACED, Membership.REMOVED):
        return f"{node.process.name} is not a member of the cluster"
    quorum = len(node.members) // 2 + 1
    if len(node.members) - len(silent) < quorum:
        return f"only {count_heard(len(node.members), len(silent))}"
    if node.state.leader is None and count_voters_heard(node, silent) < quorum:
        reasons = [f"{name} does not answer" for name in silent]
        reasons += [f"{name} cannot vote yet" for name in _list_unable_to_vote(node) if name not in silent]
        return f"there is no quorum: {', '.join(reasons)}"
    return ""


def _silence_limit(node: Node, name: str) -> float:
    """Return after how many seconds of silence a member counts as unreachable.

    A leader and its followers exchange messages with each heartbeat, and candidates with each round, so their limit is
    based on the promise length. Two followers exchange only pings. So does a member that offers to hold no group while
    nobody leads, because such a member waits long before it asks for votes.
    """
    leader = node.state.leader
    if leader in (node.process.name, name) or node.state.role is Role.LEADER:
        return min(node.timing.promise_seconds, SILENT_SECONDS)
    if leader is None and node.raft.timer.is_candidate:
        return min(2 * node.timing.promise_seconds, SILENT_SECONDS)
    return SILENT_SECONDS
