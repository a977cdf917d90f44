"""Raft election: members elect the holder among themselves, without any server."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING

from kubevip import Command, Description, ElectionProvider, Finding, Host, Outlook, Provider, Socket, hookimpl
from kubevip.abc import Election
from kubevip_election_raft._config import RaftConfig

if TYPE_CHECKING:
    import argparse

    from kubevip.control import Client


def open_raft(config: RaftConfig, host: Host) -> AbstractAsyncContextManager[Election]:
    """Join the cluster. The election is ready once the state is read and the port is open, before a leader exists."""
    from kubevip_election_raft._instance import open_instance

    return open_instance(config, host)


def describe_raft(config: RaftConfig, outlook: Outlook) -> Description:
    """Describe the member on this machine."""
    from kubevip_election_raft._report.description import describe

    return describe(config, outlook)


async def examine_raft(config: RaftConfig, outlook: Outlook) -> Sequence[Finding]:
    """Examine disk, timers, port and the other members."""
    from kubevip_election_raft._report.examination import examine

    return await examine(config, outlook)


def sockets_of(config: RaftConfig) -> Iterable[Socket]:
    """Return where members listen. A single member needs its port as soon as a second member is added."""
    if not config.members:  # its own address is known when it runs
        return [Socket(address=address, port=config.port) for address in (config.join, config.address) if address]
    return (Socket(address=member.address, port=config.port_of(member)) for member in config.members)


def stays_open(config: RaftConfig) -> bool:
    """Return whether a member keeps running while it has no group.

    Where another program names the members, a node's groups come and go, and the others count on its vote.
    """
    return config.group_file is not None


RAFT = Provider(
    name="raft",
    summary="Members elect the holder among themselves (Raft), with a lease that prevents split brain",
    config=RaftConfig,
    open=open_raft,
    describe=describe_raft,
    examine=examine_raft,
    sockets=sockets_of,
    stays_open=stays_open,
)


def configure_command(parser: argparse.ArgumentParser) -> None:
    """Add the verbs of `kubevip raft`. Each has the default `carry_out_verb`, a function like `run_command`."""
    from argparse import SUPPRESS

    from kubevip_election_raft._commands import keys, members

    verbs = parser.add_subparsers(dest="raft_command", required=True, metavar="COMMAND")
    key_verbs = keys.configure(verbs)
    members.configure(verbs)
    for verb in (*verbs.choices.values(), *key_verbs):  # as people write it: `kubevip raft list --instance blue`
        for option in ("--instance", "--state-dir"):
            verb.add_argument(option, default=SUPPRESS, help=SUPPRESS)


def run_command(args: argparse.Namespace, client: Client) -> int:
    """Carry out a verb of `kubevip raft`; return the exit status.

    :raises KubevipError: when the verb cannot be carried out.
    """
    return int(args.carry_out_verb(args, client))


COMMAND = Command(
    name="raft",
    summary="members of a raft cluster, and their certificates",
    category="maintain a cluster",
    configure=configure_command,
    run=run_command,
)


@hookimpl
def kubevip_elections() -> Iterable[ElectionProvider]:
    """Provide the election `raft`."""
    yield RAFT


@hookimpl
def kubevip_commands() -> Iterable[Command]:
    """Provide `kubevip raft`."""
    yield COMMAND
