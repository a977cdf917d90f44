"""Explains problems with the membership of the raft cluster to the operator, with a remedy where there is one.

A *notice* is one such message, for example "n4 wants to join: kubevip raft add n4 --address ...". `kubevip status`
shows the current notices, and `Notices` logs each notice once. Most notices result from *introductions*, the lists of
members that machines send when they connect.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator, Sequence

from anyio import sleep

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.state.introductions import Membership, ReceivedIntroduction
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._consensus.values.timing import TIMING_REMEDY
from kubevip_election_raft._report.remedies import describe_lease_failures, describe_lost_quorum, describe_other_disks
from kubevip_election_raft._wire.tcp.sockets import Endpoint

logger = logging.getLogger("kubevip.raft")

#: `kubevip raft replace` removes a member and adds it again. So a removal causes advice only after this long.
REPLACE_SECONDS = 5.0


class Notices:
    """Logs each notice when it is new."""

    def __init__(self, *, finds_itself: bool = False) -> None:
        """Begin without notices.

        :param finds_itself: no configuration lists the members, and the leader admits the machines that ask.
        """
        self._finds_itself = finds_itself
        self._logged: frozenset[str] = frozenset()
        self._last_sources: tuple[object, ...] = ()
        self._is_overloaded = False
        self._member_count = 0
        self._quiet_until = -math.inf

    async def run(self, node: Node, own: Endpoint, clock: Callable[[], float]) -> None:
        """Log the notices that had to wait after a removal, until cancelled."""
        while True:
            await sleep(1)
            self.log_new_notices(node, own, clock())

    def log_new_notices(self, node: Node, own: Endpoint, now: float) -> None:
        """Log the notices that were not there before. Cheap while no introduction comes."""
        if len(node.records) < self._member_count and not self._finds_itself:
            self._quiet_until = now + REPLACE_SECONDS
        self._member_count = len(node.records)
        if now < self._quiet_until:
            return
        # The inputs of the notices. While they stay the same, the texts are not built again.
        sources = (
            node.roster.introductions.count,
            id(node.records),
            node.roster.introductions.listed,
            node.roster.removed_by,
            node.timing,
            node.roster.offers.lacks_quorum,
            node.placing is not None and node.placing.watchdog.on_probation,
        )
        if sources == self._last_sources:
            return
        self._last_sources = sources
        lines = [*describe_lease_failures(node)]
        if not self._finds_itself:  # otherwise the leader admits new nodes, and no list is configured
            lines += [describe_wait(node, own), describe_configuration(node), *describe_others(node, now)]
            if node.lost_disks.cost_quorum:  # absent members are logged elsewhere, and may just be starting
                lines.append(describe_lost_quorum(node, now))
        notices = frozenset(filter(None, lines))
        # Log an overload only once, although its figures change. During a stop it is expected, and not logged.
        if node.overload.is_active and not (self._is_overloaded or node.roster.offers.is_leaving):
            self._is_overloaded = True
            logger.warning("%s", describe_overload(node))
        if self._is_overloaded and not node.overload.is_active:
            self._is_overloaded = False
            logger.info("%s is no longer overloaded: its promises are as short as before", node.process.name)
        for notice in sorted(notices - self._logged):
            logger.warning("%s", notice)
        self._logged = notices


def describe_wait(node: Node, own: Endpoint, *, is_from_init: bool = False) -> str:
    """Name the operator's action that this member, which listens at `own`, waits for; "" if there is none."""
    name = node.process.name
    add = f"kubevip raft add {name} --address {own.address}"
    match node.roster.membership:
        case Membership.STRANGER | Membership.REMOVED if is_from_init:
            return (
                f"waiting to be admitted. If {name} was removed from the cluster, run `kubevip join` here with a new "
                "token, or `kubevip leave --force` to stay out"
            )
        case Membership.STRANGER:
            return f"waiting to be added. Run on a member: {add}"
        case Membership.REPLACED if node.lost_disks.cost_quorum:
            return f"waiting for a quorum: the cluster knows {name} with another disk, and too few voters have theirs"
        case Membership.REPLACED if node.lost_disks.has_certificates:
            return (
                f"waiting to be replaced: the cluster knows {name} with another disk. This machine joins by itself "
                f"when the others have a quorum, and no other machine named {name} runs"
            )
        case Membership.REPLACED:
            return (
                f"waiting to be replaced: the cluster knows {name} with another disk. If that was lost, or this is new "
                f"hardware, run on a member: kubevip raft replace {name}"
            )
        case Membership.REMOVED:
            return (
                f"waiting to be added again: {name} was removed from the cluster, as {node.roster.removed_by} reports. "
                f"Stop this daemon, or run on a member: {add}"
            )
        case _:
            return ""


def describe_configuration(node: Node) -> str:
    """Report how the members of the cluster differ from the list in this member's configuration; "" if they do not."""
    if node.roster.membership is not Membership.MEMBER:
        return ""
    return difference(node.roster.introductions.listed, node.records, node.process.name)


def describe_overload(node: Node) -> str:
    """Report that this member cannot keep up, with the consequences; "" if it can."""
    if not node.overload.is_active:
        return ""
    late, promise = (round(seconds * 1000) for seconds in (node.overload.longest_seconds, node.timing.promise_seconds))
    return (
        f"{node.process.name} is overloaded: heartbeats were up to {late} ms late. It keeps what it holds and takes "
        f"more only as a last resort. If it is lost, it is replaced after {promise} ms. Give this machine more "
        f"CPU time, or {TIMING_REMEDY}"
    )


def difference(listed: Sequence[MemberRecord], agreed: Sequence[MemberRecord], own: str) -> str:
    """Report how the configuration of `own` differs from the committed members; "" if it does not.

    The address of `own` itself does not matter: the cluster takes it from that member.
    """
    ours, theirs = ({record.name: record for record in records} for records in (listed, agreed))
    lines = [f"{name} is in the file, but not a member" for name in ours.keys() - theirs.keys()]
    lines += [f"{name} is a member, but not in the file" for name in theirs.keys() - ours.keys()]
    for name in ours.keys() & theirs.keys():
        if name != own and _format_endpoint(ours[name]) != _format_endpoint(theirs[name]):
            lines.append(f"{name} is at {_format_endpoint(theirs[name])}, the file says {_format_endpoint(ours[name])}")
        if ours[name].is_witness != theirs[name].is_witness:
            lines.append(
                f"{name} is {'a' if theirs[name].is_witness else 'not a'} witness, but the file says otherwise"
            )
    if not lines:
        return ""
    return (
        f"the members in the file of {own} differ from the cluster's members, which apply: {'; '.join(sorted(lines))}"
    )


def _format_endpoint(record: MemberRecord) -> str:
    return f"{record.address}:{record.port}" if ":" not in record.address else f"[{record.address}]:{record.port}"


def describe_others(node: Node, now: float) -> Iterator[str]:
    """Yield the notices about other machines: differing lists, requests to join, lost disks."""
    if node.roster.membership is Membership.ASKS:
        own = node.roster.introductions.listed
        for name, listed in node.roster.introductions.differing.items():
            theirs, ours = _show(listed, own)
            yield (
                f"{name} and {node.process.name} cannot form a cluster, because their files list different members: "
                f"{name} has {theirs}; {node.process.name} has {ours}"
            )
    elif node.roster.membership is Membership.MEMBER:
        for received in node.roster.introductions.newest(now):
            if received.process.name not in node.members:
                yield _describe_applicant(received)
        yield from describe_other_disks(node, now)


def _describe_applicant(received: ReceivedIntroduction) -> str:
    """Describe the request of a machine that is no member."""
    name = received.process.name
    introduction = received.introduction
    address = next((record.address for record in introduction.members if record.name == name), received.source)
    add = f"kubevip raft add {name} --address {address or 'ADDRESS'}"
    if introduction.has_state:
        return f"{name} was removed, but still runs: stop it, or add it again: {add}"
    return f"{name} wants to join: {add}"


def _show(theirs: Sequence[MemberRecord], ours: Sequence[MemberRecord]) -> tuple[str, str]:
    """Return two lists in words: names, and where they listen if that is the difference."""
    is_same = {record.name for record in theirs} == {record.name for record in ours}

    def show(records: Sequence[MemberRecord]) -> str:
        return ", ".join(
            f"{record.name} at {record.address}:{record.port}{' (witness)' if record.is_witness else ''}"
            if is_same
            else record.name
            for record in records
        )

    return show(theirs), show(ours)
