"""Searches for the cluster of a machine that has no state, and whose configuration lists no members.

If a member answers at a known address, the machine connects to that cluster, and the leader admits it. If no member
answers, the machine that is configured as `first` bootstraps the cluster, and all other machines wait.

In Kubernetes, the *group file* has the API server's data about the cluster.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from itertools import batched

from anyio import create_task_group, sleep
from attrs import evolve

from kubevip.errors import Awaited, ElectionError
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.resets import Evidence
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._group_file.content import GroupFile
from kubevip_election_raft._membership.lookup import FoundCluster, NoCluster, look_up
from kubevip_election_raft._membership.rejoin import Rejoin
from kubevip_election_raft._tls.keyring import Keyring
from kubevip_election_raft._wire.identity import Identity
from kubevip_election_raft._wire.tcp.sockets import Endpoint

logger = logging.getLogger("kubevip.raft")

#: The first machine bootstraps the cluster after this long without an answer, which is at least one promise of each
#: named timing. In Kubernetes, a voter that still runs also uses this time to find the next epoch on the API server,
#: and to stop.
BOOTSTRAP_SECONDS = 3.0

#: In Kubernetes, how long a node waits for the first node, because a rollout starts them at about the same time.
TOGETHER_SECONDS = 15.0

#: This many machines are asked at a time.
MAX_AT_ONCE = 50

#: The interval at which a single-member cluster searches for another cluster.
WATCH_SECONDS = 10.0

#: The pause between two requests.
ASK_SECONDS = 0.3


class NoClusterError(Awaited, ElectionError):
    """No member of the cluster answers yet."""


async def search_cluster(
    list_endpoints: Callable[[], Sequence[Endpoint]],
    identity: Identity,
    keyring: Keyring,
    own: MemberRecord,
    *,
    is_first: bool,
    clock: Callable[[], float],
    group_file: GroupFile | None = None,
    needs_silence: bool = False,
    remedy: str = "",
) -> FoundCluster:
    """Return the cluster to join. Its `members` include this machine only if it bootstraps the cluster.

    :param list_endpoints: says where to ask: the virtual IP, and the addresses of machines that may be members.
    :param own: this machine.
    :param group_file: given in Kubernetes. There the first machine may be starting at the same time, so the other
        machines wait for it. It bootstraps when the promises of the last epoch have ended. It also waits a while for
        machines with another key, which may still hold an address. After that, only probes protect against them.
    :param needs_silence: a machine that refuses this one prevents the bootstrap. It may be a member of a cluster that
        has removed this machine, or has a new key.
    :param remedy: ends the message of the error.
    :raises NoClusterError: when this machine finds no cluster to join, and may not bootstrap one.
    """
    began = clock()
    wait_seconds = 0.0
    bootstrap_seconds = BOOTSTRAP_SECONDS
    min_epoch = 0
    if group_file is not None:
        wait_seconds = TOGETHER_SECONDS
        bootstrap_seconds = max(BOOTSTRAP_SECONDS, group_file.promise_seconds)
        min_epoch = identity.epoch
    while True:
        at = list_endpoints()
        where = _show(at)
        found = await look_up_all(at, identity, keyring, min_epoch=min_epoch)
        if isinstance(found, NoCluster):
            why = found.why
        elif others := tuple(it for it in found.members if it.name != own.name):
            logger.info("found the cluster of=%s by=%s", ",".join(it.name for it in others), found.answered_by)
            return evolve(found, members=others)  # omit this machine, so that it never bootstraps a cluster
        elif found.is_name_in_use:
            raise NoClusterError(
                f"another machine runs as {own.name}, the only voter of the cluster. If this machine is a clone, stop "
                "kubevip here, or give it another name"
            )
        else:
            why = "this machine was the only voter, and has lost its disk"
            remedy = f". `kubevip status` on {found.answered_by} says how to recover the cluster"
        if needs_silence and isinstance(found, NoCluster) and not found.is_silent:
            raise NoClusterError(
                f"a machine at {where} does not accept this one ({why}). If the cluster has removed this machine or "
                f"has a new key, run `kubevip leave --force` and `kubevip join` here{remedy}"
            )
        waited_seconds = clock() - began
        has_other_keys = group_file is not None and isinstance(found, NoCluster) and found.has_other_keys
        if not is_first and waited_seconds >= wait_seconds:
            raise NoClusterError(
                f"no member of the cluster answers at {where} ({why}): waiting for one, "
                f"because only the first node bootstraps a cluster{remedy}"
            )
        if is_first and waited_seconds >= max(bootstrap_seconds, wait_seconds if has_other_keys else 0.0):
            logger.info("no member answers at %s (%s): this machine bootstraps the cluster", where, why)
            return FoundCluster(answered_by="", members=(own,), epoch=min_epoch)
        await sleep(ASK_SECONDS)


async def watch_for_others(
    list_endpoints: Callable[[], Sequence[Endpoint]], identity: Identity, keyring: Keyring, node: Node, rejoin: Rejoin
) -> None:
    """Search for another cluster for as long as this member is alone in its cluster, until cancelled."""
    while True:
        await sleep(WATCH_SECONDS)
        if len(node.members) > 1 or node.non_voters:
            continue
        found = await look_up_all(list_endpoints(), identity, keyring)
        if isinstance(found, FoundCluster):
            rejoin.consider(Evidence(peer=found.answered_by, found_voters=found.members, found_epoch=found.epoch))


async def look_up_all(
    at: Sequence[Endpoint], identity: Identity, keyring: Keyring, *, min_epoch: int = 0
) -> FoundCluster | NoCluster:
    """Ask at all addresses, some at a time; return the first answer of a member, or why there is none.

    :param min_epoch: members of earlier epochs do not count.
    """
    answers: list[FoundCluster | NoCluster] = [NoCluster("no other member is known", is_silent=True)]

    async def ask(endpoint: Endpoint) -> None:
        answer = await look_up(endpoint, identity, keyring)
        if isinstance(answer, NoCluster) and answer.has_other_keys:
            answer = evolve(answer, why=f"{endpoint} has the key of another cluster")
        if isinstance(answer, FoundCluster) and answer.epoch < min_epoch:
            answer = NoCluster(f"{answer.answered_by} is still in an earlier epoch")
        answers.append(answer)
        if isinstance(answer, FoundCluster):
            tg.cancel_scope.cancel()

    for batch in batched(at, MAX_AT_ONCE, strict=False):
        async with create_task_group() as tg:
            for endpoint in batch:
                tg.start_soon(ask, endpoint)
        found = next((answer for answer in answers if isinstance(answer, FoundCluster)), None)
        if found:
            return found
    failures = [it for it in reversed(answers) if isinstance(it, NoCluster)]
    return max(failures, key=lambda it: (it.has_other_keys, not it.is_silent))


def _show(at: Sequence[Endpoint]) -> str:
    return str(at[0]) if len(at) == 1 else f"{len(at)} addresses"
