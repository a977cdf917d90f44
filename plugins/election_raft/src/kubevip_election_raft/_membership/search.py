"""Searches the group of a machine that has no state, and whose configuration lists no members.

A member answers at the virtual IP: the machine hears that group, whose leader takes it in. Nobody answers: the machine
that is configured as the first founds the group, and every other one waits.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

from anyio import create_task_group, sleep
from attrs import evolve

from kubevip.errors import Awaited, ElectionError
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._group_file.content import GroupFile
from kubevip_election_raft._membership.lookup import FoundGroup, NoGroup, look_up
from kubevip_election_raft._membership.rejoin import Rejoin, is_needless
from kubevip_election_raft._tls.keyring import Keyring
from kubevip_election_raft._wire.identity import Identity
from kubevip_election_raft._wire.tcp.sockets import Endpoint

logger = logging.getLogger("kubevip.raft")

#: The first machine founds the group when nobody answered for so long: many times the length of a takeover.
#: In Kubernetes it is also the time in which a voter that still runs finds the next epoch on the API server, and stops.
FOUNDING_SECONDS = 3.0

#: Nodes of a cluster begin at the same time, as far as a roll-out lets them.
TOGETHER_SECONDS = 15.0

#: So many machines are asked at a time.
MOST_AT_ONCE = 50

#: The pause between two requests of a machine that founded a group, and is alone.
WATCH_SECONDS = 10.0

#: The pause between two requests.
ASK_SECONDS = 0.3


class NoGroupError(Awaited, ElectionError):
    """No member of the group answers yet."""


async def search_group(
    at: Sequence[Endpoint],
    identity: Identity,
    keyring: Keyring,
    own: MemberRecord,
    *,
    is_first: bool,
    clock: Callable[[], float],
    group_file: GroupFile | None = None,
) -> FoundGroup:
    """Return the group to take part in; its `members` are without this machine, unless it founds the group.

    :param at: where members are asked: the virtual IP, or addresses of machines that may be some.
    :param own: this machine.
    :param group_file: given in a Kubernetes cluster. There the first machine may have started at the same time, so the
        others wait for it. It founds the group only when no node of the group before can still hold an address: when
        the promises of the last epoch have ended, and no machine with another key answers.
    :raises NoGroupError: when nobody answers, and this machine may not found the group.
    """
    began = clock()
    where = _show(at)
    wait_seconds = 0.0
    founding_seconds = FOUNDING_SECONDS
    min_epoch = 0
    if group_file is not None:
        wait_seconds = TOGETHER_SECONDS
        founding_seconds = max(FOUNDING_SECONDS, group_file.promise_seconds)
        min_epoch = identity.epoch
    while True:
        found = await look_up_all(at, identity, keyring, min_epoch=min_epoch)
        if isinstance(found, NoGroup):
            why = found.why
        elif others := tuple(it for it in found.members if it.name != own.name):
            logger.info("found the group of=%s by=%s", ",".join(it.name for it in others), found.answered_by)
            return evolve(found, members=others)  # without this machine, so that it never founds a group
        else:
            why = "this machine alone had a vote, and has lost its disk"
        waited_seconds = clock() - began
        if group_file is not None and isinstance(found, NoGroup) and found.has_other_keys:
            if waited_seconds >= wait_seconds:
                raise NoGroupError(
                    f"{why}: waiting until it has the new key; restart or stop kubevip there if it stays so"
                )
        elif not is_first and waited_seconds >= wait_seconds:
            raise NoGroupError(
                f"no member of the group answers at {where} ({why}): waiting for one; only the first one founds a group"
            )
        elif is_first and waited_seconds >= founding_seconds:
            logger.info("nobody answers at %s (%s): this machine founds the group", where, why)
            return FoundGroup(answered_by="", members=(own,), epoch=min_epoch)
        await sleep(ASK_SECONDS)


async def watch_for_others(
    at: Sequence[Endpoint], identity: Identity, keyring: Keyring, node: Node, rejoin: Rejoin
) -> None:
    """Search for another group for as long as this member is alone in its group, until cancelled."""
    while True:
        await sleep(WATCH_SECONDS)
        if len(node.members) > 1 or node.guests:
            continue
        found = await look_up_all(at, identity, keyring)
        if isinstance(found, FoundGroup) and found.epoch >= node.epoch and is_needless(node, found.members):
            rejoin.note_group(found.answered_by)


async def look_up_all(
    at: Sequence[Endpoint], identity: Identity, keyring: Keyring, *, min_epoch: int = 0
) -> FoundGroup | NoGroup:
    """Ask at all addresses, some at a time; return the first answer of a member, or why there is none.

    :param min_epoch: members of earlier epochs do not count.
    """
    answers: list[FoundGroup | NoGroup] = [NoGroup("nobody else is known")]

    async def ask(endpoint: Endpoint) -> None:
        answer = await look_up(endpoint, identity, keyring)
        if isinstance(answer, NoGroup) and answer.has_other_keys:
            answer = evolve(answer, why=f"{endpoint} has the key of another group")
        if isinstance(answer, FoundGroup) and answer.epoch < min_epoch:
            answer = NoGroup(f"{answer.answered_by} is still in an earlier epoch")
        answers.append(answer)
        if isinstance(answer, FoundGroup):
            tg.cancel_scope.cancel()

    for start in range(0, len(at), MOST_AT_ONCE):
        async with create_task_group() as tg:
            for endpoint in at[start : start + MOST_AT_ONCE]:
                tg.start_soon(ask, endpoint)
        if found := next((answer for answer in answers if isinstance(answer, FoundGroup)), None):
            return found
    return next((it for it in answers if isinstance(it, NoGroup) and it.has_other_keys), answers[-1])


def _show(at: Sequence[Endpoint]) -> str:
    return str(at[0]) if len(at) == 1 else f"{len(at)} addresses"
