"""`kubevip token` prints a token for `kubevip join`. It needs no running daemon."""

from __future__ import annotations

import sys
import time
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING

import anyio

from kubevip import Kind
from kubevip.cli import survey
from kubevip.status import date
from kubevip_cluster._channel.tls import CA_FILE, has_several_cas
from kubevip_cluster._commands.members import advise_on_observer, list_members
from kubevip_cluster._commands.new_key import replace_key
from kubevip_cluster._config import DEFAULT_PORT, DEFAULT_RAFT_PORT, ClusterConfig
from kubevip_cluster._member.removals import count_removals, load_entries
from kubevip_cluster._member.rotation import UNFINISHED
from kubevip_cluster._setup.installation import Installation, SetupError
from kubevip_cluster._setup.network import uses_arp
from kubevip_cluster._token import Token
from kubevip_netfilter.devices import find_outward_route

if TYPE_CHECKING:
    import argparse

    from kubevip.cli import Survey
    from kubevip.control import Client

DEFAULT_HOURS = 2
_MAX_SECONDS = 366 * 86400


def run(parsed: argparse.Namespace, client: Client) -> None:
    """Print only the token to the standard output, so that it can be piped to `kubevip join --token -`."""
    if parsed.new_key:
        anyio.run(replace_key, list_members(client), Installation.of(parsed))
        return
    seconds = DEFAULT_HOURS * 3600 if parsed.ttl is None else parsed.ttl
    if not 1 <= seconds <= _MAX_SECONDS:
        raise SetupError("--ttl: expected a duration from one second to one year")
    found = survey(Installation.of(parsed).options, is_about_file=True)
    token = make_token(found, seconds)
    print(token.write())
    if sys.stdout.isatty():
        print(f"Run this on the new machine before {date(token.expires_at)}:\n    {write_join(found, token)}")


def make_token(found: Survey, seconds: float = DEFAULT_HOURS * 3600) -> Token:
    """Return a token for the cluster of a configuration."""
    config = find_observer(found)
    if config is None or config.ca_key is None:
        advice = advise_on_observer(Path(found.file)) or "only `kubevip init` and `kubevip join` make that key"
        raise SetupError(f"{found.file} lacks `observers.cluster.caKey`, so it accepts no tokens: {advice}")
    certificate = (config.pki / CA_FILE).read_text(errors="replace")
    if has_several_cas(certificate):
        raise SetupError(UNFINISHED)
    expires_at = round(time.time() + seconds)  # noqa: TID251 -- another machine verifies it
    return Token.issue(config.ca_key.read_bytes(), certificate, expires_at, count_removals(load_entries(config.pki)))


def find_raft_port(found: Survey) -> int | None:
    """Return the port of the election `raft`; None in a pair, which has no such election."""
    elections = found.resolved.of_kind(Kind.ELECTION)
    return next((getattr(it.config, "port", None) for it in elections if it.provider.name == "raft"), None)


def write_join(found: Survey, token: Token) -> str:
    """Return the command by which another machine joins."""
    config = find_observer(found)
    address = _choose_address(found)
    port = "" if config is None or config.port == DEFAULT_PORT else f" --port {config.port}"
    raft_port = find_raft_port(found)
    if raft_port not in (None, DEFAULT_RAFT_PORT):
        port += f" --raft-port {raft_port}"
    return f"kubevip join {address}{port} --token {token.write()}"


def _choose_address(found: Survey) -> str:
    """Return the first virtual IP on a LAN. Elsewhere machines may not reach it, so return this member's address."""
    if not found.resolved.vips:
        return "ADDRESS"
    vip = found.resolved.vips[0]
    if uses_arp(vip):
        return str(vip.address)
    route = find_outward_route(vip.address)
    return "ADDRESS" if route is None else str(ip_address(route.source))


def find_observer(found: Survey) -> ClusterConfig | None:
    """Return the settings of the observer `cluster`, if the configuration has it."""
    configs = (instance.config for instance in found.resolved.of_kind(Kind.OBSERVER))
    return next((config for config in configs if isinstance(config, ClusterConfig)), None)
