"""`kubevip leave` undoes `kubevip join`.

The daemon stops first, which moves its addresses and, if it is the only voter, its vote. Another member then removes
it. In the other order, the running daemon would ask to join again.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import anyio

from kubevip.errors import KubevipError
from kubevip.status import list_some
from kubevip_cluster._channel.client import ask
from kubevip_cluster._channel.connection import ChannelError
from kubevip_cluster._channel.tls import load_member_context
from kubevip_cluster._commands.members import list_members
from kubevip_cluster._setup import service
from kubevip_cluster._setup.installation import Installation, SetupError
from kubevip_cluster._setup.resilience import FEWEST_VOTERS, Cluster

if TYPE_CHECKING:
    import argparse
    from collections.abc import Mapping

    from kubevip.control import Client
    from kubevip_cluster._channel.client import Endpoint
    from kubevip_cluster._commands.members import Members


def run(parsed: argparse.Namespace, client: Client) -> None:
    """Stop the daemon, remove the node from its cluster, and remove its keys."""
    if parsed.lost is not None:
        anyio.run(_remove_lost, list_members(client), parsed.lost, parsed.dry_run)
        return
    installation = Installation.of(parsed)
    if not installation.is_member():
        print(f"{installation.node} is not in a cluster that `kubevip init` has made: nothing was changed.")
        return
    members = None
    try:
        members = list_members(client)
        anyio.run(_check_others, members)
    except KubevipError as error:
        if not parsed.force:
            raise SetupError(f"{error}. To leave anyway, add --force") from None
    node = installation.node if members is None else members.status.node
    if parsed.dry_run:
        print(f"{node} would stop kubevip, leave the cluster, and remove its keys. Nothing was changed.")
        return

    service.stop(installation, client)
    failure = "no daemon ran here" if members is None else anyio.run(_ask_for_removal, members, members.peers, node)
    kept = installation.uninstall()
    print(f"{node} has left the cluster. kubevip is stopped, its keys are removed, and its configuration is {kept}.")
    if failure:
        print(f"The other members were not told ({failure}). Run this on one of them: kubevip leave --lost {node}")
    elif members is not None and members.peers:
        count = len(members.peers)
        is_fragile = count < (2 if Cluster(members.status).is_pair else FEWEST_VOTERS)
        warning = " That is too few to survive the loss of any one machine." if is_fragile else ""
        print(f"The cluster now has {list_some(list(members.peers), 5)}.{warning}")


async def _check_others(members: Members) -> None:
    """Check that the addresses stay up without this node."""
    cluster = Cluster(members.status, members.peers)
    context = load_member_context(members.pki)
    answering: list[str] = []
    for name, endpoint in members.peers.items():
        try:
            await ask(endpoint, context, "status")
        except KubevipError:
            continue
        answering.append(name)
    if set(answering).isdisjoint(cluster.holders):
        raise SetupError("no other running member can hold the addresses, so they would go down")
    voters = cluster.election.voters or 0
    if voters > 1 and cluster.silent and (cluster.election.voters_heard or 0) - 1 <= voters // 2:
        raise SetupError(f"{list_some(cluster.silent)} does not answer, so the other members would lose their quorum")


async def _remove_lost(members: Members, lost: str, is_dry_run: bool) -> None:
    if lost not in members.peers:
        raise SetupError(f"there is no other member {lost!r} (others: {', '.join(members.peers) or 'none'})")
    with suppress(ChannelError):
        await ask(members.peers[lost], load_member_context(members.pki), "status")
        raise SetupError(f"{lost} still runs: run `kubevip leave` there")
    if is_dry_run:
        print(f"{lost} would be removed from the cluster. Nothing was changed.")
        return
    remaining = {name: endpoint for name, endpoint in members.peers.items() if name != lost}
    failure = await _ask_for_removal(members, {members.own.name: members.own, **remaining}, lost)
    if failure:
        raise SetupError(failure)
    print(f"{lost} is removed from the cluster. If its daemon ever starts again, it may join again.")


async def _ask_for_removal(members: Members, remaining: Mapping[str, Endpoint], leaving: str) -> str:
    """Tell every remaining member, because those of a pair keep their own lists. Return an error if none has obeyed."""
    context = load_member_context(members.pki)
    errors: list[str] = []
    for name, endpoint in remaining.items():
        try:
            await ask(endpoint, context, "leave", {"name": leaving})
        except KubevipError as error:
            errors.append(f"{name}: {error}")
    return errors[0] if errors and len(errors) == len(remaining) else ""
