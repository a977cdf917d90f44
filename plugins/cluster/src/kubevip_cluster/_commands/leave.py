"""`kubevip leave` undoes `kubevip join`.

The daemon stops first, which moves its addresses and, if it is the only voter, its vote. Another member then removes
it. In the other order, the running daemon would ask to join again.
"""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

import anyio
from attrs import evolve

from kubevip.cli import read_machine
from kubevip.errors import KubevipError
from kubevip.status import list_some
from kubevip_cluster._channel.client import ask, strip_port
from kubevip_cluster._channel.connection import ChannelError
from kubevip_cluster._channel.tls import load_member_context
from kubevip_cluster._commands.members import list_members
from kubevip_cluster._commands.sessions import find_running, list_names, merge_errors, read_statuses
from kubevip_cluster._config import RENEW_COMMAND, ROLE_NAME
from kubevip_cluster._setup import service
from kubevip_cluster._setup.installation import CA_KEY_NAME, PKI_NAME, Installation, SetupError
from kubevip_cluster._setup.resilience import FEWEST_VOTERS, Cluster
from kubevip_cluster._versions.effects import find_stranded

if TYPE_CHECKING:
    import argparse
    from collections.abc import Mapping

    from kubevip.control import Client
    from kubevip_cluster._channel.client import Endpoint
    from kubevip_cluster._channel.connection import Message
    from kubevip_cluster._commands.members import Members
    from kubevip_cluster._commands.sessions import Results
    from kubevip_cluster._versions.effects import Statuses

MAX_FILES = 50


def run(parsed: argparse.Namespace, client: Client) -> None:
    """Stop the daemon, remove the node from its cluster, and remove its keys."""
    if parsed.lost is not None:
        anyio.run(_remove_lost, client, parsed.lost, parsed.force, parsed.dry_run)
        return
    installation = Installation.of(parsed)
    if not installation.is_member():
        print(f"{installation.node} is not in a cluster that `kubevip init` has made: nothing was changed.")
        return
    members = None
    original = ""
    try:
        members = list_members(client)
        others = anyio.run(read_statuses, members.peers, members.pki)
        original = anyio.run(_find_original, members, others)
        if not original:
            _check_others(members, others)
    except KubevipError as error:
        if not parsed.force:
            raise SetupError(f"{error}. To leave anyway, add --force") from None
    node = installation.node if members is None else members.status.node
    if original:
        print(f"This is a copy of {node}, which runs at {original} and stays a member.")
    subject = "The copy" if original else node
    if parsed.dry_run:
        print(f"{subject} would stop kubevip, leave the cluster, and remove its keys. Nothing was changed.")
        return

    service.stop(installation, client)
    failure = "no daemon ran here" if members is None else ""
    if members is not None and not original:
        answers, errors = anyio.run(_ask_for_removal, members, members.peers, {"name": node})
        failure = "" if answers else "; ".join(merge_errors(errors))
    files = _list_files(installation)
    kept = installation.uninstall()
    print(f"{subject} has left the cluster. kubevip is stopped, its keys are removed, and its configuration is {kept}.")
    remaining = sorted(_list_files(installation) - {str(kept)})
    deleted = sorted(files - {*remaining, str(kept)})
    if deleted:
        print(f"Deleted the files of `kubevip apply`: {list_some(deleted, MAX_FILES)}")
    if remaining:
        print(f"These files stay; delete those that are secret: {list_some(remaining, MAX_FILES)}")
    if failure:
        print(f"The other members were not told ({failure}). Run this on one of them: kubevip leave --lost {node}")
    elif members is not None and members.peers and not original:
        count = len(members.peers)
        is_fragile = count < (2 if Cluster(members.status).is_pair else FEWEST_VOTERS)
        warning = " That is too few to survive the loss of any one machine." if is_fragile else ""
        print(f"The cluster now has {list_some(list(members.peers), 5)}.{warning}")


def _list_files(installation: Installation) -> set[str]:
    """Return the files in the configuration's directory that `init` and `join` do not write."""
    directory = installation.directory
    own = (installation.config_file.name, PKI_NAME, CA_KEY_NAME, ROLE_NAME)
    return {str(it) for it in directory.rglob("*") if it.is_file() and it.relative_to(directory).parts[0] not in own}


async def _find_original(members: Members, others: Statuses) -> str:
    """Return the address of another machine that the members know under this node's name, and that runs; or ""."""
    node = members.own.name
    rows = (row for status in others.values() for row in Cluster(status).election.members if row.name == node)
    for address in {strip_port(row.address) for row in rows} - {""}:
        is_here = read_machine().device_of(ip_address(address))
        if not is_here and await read_statuses({node: evolve(members.own, address=address)}, members.pki):
            return address
    return ""


def _check_others(members: Members, others: Statuses) -> None:
    """Check that the addresses stay up without this node."""
    cluster = Cluster(members.status, members.peers)
    if others.keys().isdisjoint(cluster.holders):
        raise SetupError("no other running member can hold the addresses, so they would go down")
    stranded = find_stranded(members.status, others)
    if stranded:
        raise SetupError(f"no other running member is fit to take {list_some(stranded)}; `kubevip status` says why")
    voters = cluster.election.voters or 0
    if voters > 1 and cluster.silent and (cluster.election.voters_heard or 0) - 1 <= voters // 2:
        raise SetupError(f"{list_some(cluster.silent)} does not answer, so the other members would lose their quorum")


async def _remove_lost(client: Client, lost: str, is_forced: bool, is_dry_run: bool) -> None:
    members = list_members(client)
    if lost in members.peers:
        with suppress(ChannelError):
            await ask(members.peers[lost], load_member_context(members.pki), "status")
            raise SetupError(f"{lost} still runs: run `kubevip leave` there")
        if await find_running(client, [members.peers[lost]]):
            raise SetupError(f"{lost} still takes part in the election: switch it off, or run `kubevip leave` there")
    elif lost == members.own.name or not lost or not is_forced:
        names = ", ".join(members.peers) or "none"
        raise SetupError(f"there is no other member {lost!r} (others: {names}); to shut a former one out, add --force")
    if is_dry_run:
        print(f"{lost} would be removed from the cluster. Nothing was changed.")
        return
    remaining = {name: it for name, it in {members.own.name: members.own, **members.peers}.items() if name != lost}
    answers, errors = await _ask_for_removal(members, remaining, {"name": lost, "lost": True})
    if not answers:
        raise SetupError("\n".join(merge_errors(errors)))
    for line in merge_errors(errors):
        print(f"Not confirmed by {line}")
    admitting = [name for name, answer in answers.items() if not answer.get("is_refused")]
    if len(admitting) == len(answers):
        print(f"{lost} is removed from the cluster. Its certificate stays valid until you replace the CA.")
        return
    print(f"{lost} is removed from the cluster. The members refuse it until it joins with a new token.")
    if admitting:
        print(f"{list_names(admitting)} can refuse it only after an upgrade of kubevip.")
        print("Until then, run `kubevip join` with the address of an upgraded member.")
    print(f"{lost} still has the cluster's key. To replace that key without an outage, run:\n    {RENEW_COMMAND}")


async def _ask_for_removal(members: Members, remaining: Mapping[str, Endpoint], args: Message) -> Results:
    """Tell every remaining member, because those of a pair keep their own lists."""
    context = load_member_context(members.pki)
    answers: dict[str, Message] = {}
    errors: dict[str, KubevipError] = {}
    for name, endpoint in remaining.items():
        try:
            answers[name] = await ask(endpoint, context, "leave", args)
        except KubevipError as error:
            errors[name] = error
    return answers, errors
