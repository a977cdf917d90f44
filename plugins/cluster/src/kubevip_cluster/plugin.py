"""Registers the observer `cluster`, and the commands that set up and change a cluster.

Each command imports its modules only when it runs, so that the other commands start quickly.
"""

from __future__ import annotations

import argparse
import os
from contextlib import asynccontextmanager
from functools import partial
from importlib import import_module
from ipaddress import ip_interface
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip import Command, Description, Duration, Opening, Provider, Section, Socket, hookimpl, structure
from kubevip.errors import ConfigError, KubevipError, NotPermittedError
from kubevip_cluster._config import DEFAULT_PORT, DEFAULT_RAFT_PORT, PROVIDER, ClusterConfig

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable

    from kubevip import Host, ObserverProvider, Outlook
    from kubevip.abc import Observer
    from kubevip.control import Client

_MAX_PORT = 65535


@asynccontextmanager
async def open_cluster(config: ClusterConfig, host: Host) -> AsyncGenerator[Observer]:
    """Open the observer, which answers the other members."""
    from anyio import to_thread

    # Import in a thread, because a slow import would block the event loop and delay lease renewals.
    await to_thread.run_sync(import_module, "kubevip_cluster._member.observer")
    from kubevip_cluster._member.observer import open_member

    async with open_member(config, host) as member:
        yield member


def describe_cluster(config: ClusterConfig, outlook: Outlook) -> Description:
    """Describe what the members may do on this node and the port that they need, and validate the files."""
    from kubevip_cluster._channel.tls import load_member_context

    lines = [f"answers the other members on port {config.port}/tcp (mTLS)"]
    if config.accept_apply:
        lines.append("accepts `kubevip apply` from any member")
    if config.ca_key is not None:
        lines.append("admits machines that have a token")
    return Description(
        lines=tuple(lines),
        problems=(
            *outlook.try_file("pki", config.pki, load_member_context),
            *outlook.try_file("caKey", config.ca_key, lambda path: path.read_bytes()),
        ),
        openings=(Opening(purpose="requests between members", port=config.port, senders="all members"),),
    )


def review_cluster(content: bytes, state_dir: Path) -> Iterable[str]:
    """Warn of a file that takes this machine out of its cluster."""
    if not os.path.isdir(state_dir / PROVIDER):  # every daemon calls this, and most need not import the rest
        return ()
    from kubevip_cluster._versions.review import review_file

    return review_file(content, state_dir)


CLUSTER = Provider(
    name=PROVIDER,
    summary="Let the members ask each other, for apply, drain NODE, and the status of the whole cluster",
    config=ClusterConfig,
    open=open_cluster,
    describe=describe_cluster,
    review=review_cluster,
    sockets=lambda config: (Socket(port=config.port),),
    claims=lambda config: "the channel between members",
    problem_kinds={
        "cluster-outdated": "Another member has a newer version of the configuration, which this node cannot install.",
        "cluster-file-changed": "A file such as a certificate has changed here, and waits for `kubevip apply`.",
        "member-differs": "A member's configuration differs from this node's, in an election that lists no members.",
        "cluster-key-rotation": "The replacement of the cluster's key is not finished.",
        "cluster-removed": "`kubevip leave --lost` has removed this node, so the members refuse it.",
        "cluster-removal-unsaved": "This node cannot save the list of removed members, which raft reads.",
    },
)


@hookimpl
def kubevip_observers() -> Iterable[ObserverProvider]:
    """Provide the observer."""
    yield CLUSTER


@frozen
class _Lifetime:
    ttl: Duration


def _parse_ttl(text: str) -> float:
    try:
        return structure(Section(provider="", data={"ttl": text}), _Lifetime).ttl
    except ConfigError:
        raise argparse.ArgumentTypeError(f"expected a duration like 30m or 24h, got {text[:60]!r}") from None


def _parse_address(text: str) -> object:
    try:
        return ip_interface(text).ip  # people copy the address with its prefix length
    except ValueError:
        raise argparse.ArgumentTypeError(f"expected an IP address like 192.168.0.75, got {text[:60]!r}") from None


def _parse_address_or_file(text: str) -> object:
    try:
        return _parse_address(text)
    except argparse.ArgumentTypeError as error:
        if os.path.isfile(text):
            return Path(text)
        raise argparse.ArgumentTypeError(f"{error}, which is not a file either") from None


def _parse_timing(text: str) -> str:
    """Accept both names that a file may have for the timing `quick`."""
    return "quick" if text == "default" else text


def _parse_port(text: str) -> int:
    if not text.isdecimal() or not 0 < int(text) <= _MAX_PORT:
        raise argparse.ArgumentTypeError(f"expected a port from 1 to {_MAX_PORT}, got {text[:60]!r}")
    return int(text)


def _add_config(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--config", metavar="FILE", help="configuration file; default: KUBEVIP_CONFIG, else /etc/kubevip/config.yaml"
    )


def _add_setup_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--node", metavar="NAME", help="this machine's name in the cluster; default: its host name")
    _add_config(parser)
    parser.add_argument("--no-start", action="store_true", help="write the files, but do not start the service")
    parser.add_argument("--dry-run", action="store_true", help="run the checks and print the file, but change nothing")


def _configure_init(parser: argparse.ArgumentParser) -> None:
    cluster = parser.add_mutually_exclusive_group(required=True)
    cluster.add_argument(
        "address",
        nargs="?",
        type=_parse_address_or_file,
        metavar="ADDRESS|FILE",
        help="the virtual IP: an unused address; or a file as for `kubevip apply`, which a cloud needs",
    )
    cluster.add_argument(
        "--restore", action="store_true", help="start a cluster again whose machines were all restored from backups"
    )
    parser.add_argument("--pair", action="store_true", help="use VRRP, which needs only two machines")
    parser.add_argument(
        "--timing",
        type=_parse_timing,
        choices=("steady", "relaxed", "quick"),
        help="replace a machine that stops responding after 2.9 s, 1.2 s or 0.2 s, and in a pair after 4.3 s, 1.3 s or "
        "0.5 s; without this option: steady",
    )
    parser.add_argument("--port", type=_parse_port, help=f"the port of the observer `cluster`; default: {DEFAULT_PORT}")
    parser.add_argument(
        "--raft-port", type=_parse_port, metavar="PORT", help=f"the port of the election; default: {DEFAULT_RAFT_PORT}"
    )
    _add_setup_options(parser)


def _configure_join(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("address", type=_parse_address, metavar="ADDRESS", help="a virtual IP, or any member's address")
    token = parser.add_mutually_exclusive_group(required=True)
    token.add_argument("--token", metavar="TOKEN", help="from `kubevip init` or `kubevip token`; - for standard input")
    token.add_argument("--token-file", metavar="FILE", help="read the token from a file; - for standard input")
    parser.add_argument("--witness", action="store_true", help="this machine only votes, and never holds an address")
    parser.add_argument("--ignore-version", action="store_true", help="join a cluster that runs another version")
    parser.add_argument(
        "--port",
        type=_parse_port,
        default=DEFAULT_PORT,
        help=f"the port of the observer `cluster`; default: {DEFAULT_PORT}",
    )
    parser.add_argument(
        "--raft-port", type=_parse_port, metavar="PORT", help="refuse a cluster whose election has another port"
    )
    _add_setup_options(parser)


def _configure_token(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--ttl", type=_parse_ttl, metavar="DURATION", help="how long the token is valid; default: 2h")
    # `kubevip raft keys renew --ca` runs this.
    parser.add_argument("--new-key", action="store_true", help=argparse.SUPPRESS)
    _add_config(parser)


def _configure_leave(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--lost", metavar="NODE", help="remove another member instead, which is gone for good")
    parser.add_argument(
        "--force",
        action="store_true",
        help="leave even if the addresses go down, or no daemon runs; with --lost, accept any name",
    )
    _add_config(parser)
    parser.add_argument("--dry-run", action="store_true", help="run the checks, but change nothing")


def _configure_apply(parser: argparse.ArgumentParser) -> None:
    source = parser.add_mutually_exclusive_group()
    source.add_argument("file", nargs="?", metavar="FILE", help="the new configuration; default: this node's own file")
    source.add_argument("--previous", action="store_true", help="restore the version before the last apply")
    parser.add_argument(
        "--force",
        action="store_true",
        help="overwrite local edits and links (copies are kept) or a version that this node lacks, replace the "
        "cluster's own sections, or take an address down",
    )
    parser.add_argument("--dry-run", action="store_true", help="validate and show the changes, but change nothing")


def _run(name: str, parsed: argparse.Namespace, client: Client) -> int:
    """Run the function `run` of a command's module, and turn the machine's errors into messages."""
    try:
        import_module(f"kubevip_cluster._commands.{name}").run(parsed, client)
    except BrokenPipeError:
        raise
    except OSError as error:
        message = f"{error.filename}: {error.strerror}" if error.filename else str(error.strerror or error)
        if isinstance(error, PermissionError):
            raise NotPermittedError(f"{message}; run `kubevip {name}` as root") from None
        raise KubevipError(message) from None
    return 0


@hookimpl
def kubevip_commands() -> Iterable[Command]:
    """Register the commands of this plugin."""
    for name, category, summary, configure in (
        ("init", "get started", "start a new cluster with a virtual IP on this machine", _configure_init),
        ("join", "get started", "add this machine to a cluster", _configure_join),
        ("edit", "get started", "change the configuration of all members in your editor", lambda _: None),
        ("apply", "configure", "give a configuration file to all members", _configure_apply),
        ("token", "maintain a cluster", "print a new token for `kubevip join`", _configure_token),
        ("leave", "maintain a cluster", "remove this machine from its cluster", _configure_leave),
    ):
        yield Command(name=name, category=category, summary=summary, configure=configure, run=partial(_run, name))
