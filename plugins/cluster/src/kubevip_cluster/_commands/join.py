"""`kubevip join` makes this machine a member of a cluster, through any of its members."""

from __future__ import annotations

import sys
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

import anyio

from kubevip import __version__
from kubevip.cli import survey
from kubevip.errors import KubevipError
from kubevip.status import part, text
from kubevip_cluster._channel.client import Endpoint, RefusedError, ask
from kubevip_cluster._channel.connection import ChannelError
from kubevip_cluster._channel.tls import make_joining_context
from kubevip_cluster._commands.settling import wait_for_cluster
from kubevip_cluster._commands.token import find_raft_port
from kubevip_cluster._config import RENEW_COMMAND
from kubevip_cluster._member.peers import load_peers, save_peers
from kubevip_cluster._member.search import load_addresses, save_addresses
from kubevip_cluster._setup import checks, network, service
from kubevip_cluster._setup.installation import PKI_NAME, Authority, Installation, SetupError
from kubevip_cluster._setup.template import HOW_TO_EDIT
from kubevip_cluster._token import Token
from kubevip_cluster._versions.version import Version
from kubevip_keeper.secret_files import read_secret, to_utf8

if TYPE_CHECKING:
    import argparse

    from kubevip import IPAddress
    from kubevip.cli import Survey
    from kubevip.control import Client
    from kubevip_cluster._channel.connection import Message

_MAX_TOKEN_BYTES = 4096
RETRY_SECONDS = 8.0


def run(parsed: argparse.Namespace, client: Client) -> None:
    """Set up the machine unless an earlier run has, start the daemon, and say which failures the cluster survives."""
    installation = Installation.of(parsed)
    token = Token.parse(_read_token(parsed))
    if installation.is_member():
        installation = installation.with_certified_name()
        _check_same_cluster(installation, token, is_witness=parsed.witness)
        print(f"{installation.node} is set up for this cluster already.")
    else:
        _set_up(installation, token, parsed, client)
    if parsed.dry_run:
        print("This was a dry run: nothing was changed.")
        return
    anyio.run(_ask_to_return, Endpoint(address=str(parsed.address), port=parsed.port), token, installation)
    _save_address(installation, parsed.address)
    if service.start(installation, client, is_wanted=not parsed.no_start):
        cluster = wait_for_cluster(installation, client)
        resilience = cluster.describe(cluster.choose_address(str(parsed.address)))
        print(f"Joined as {cluster.status.node}{', a witness' if parsed.witness else ''}. {resilience}")
        print(HOW_TO_EDIT)


def _read_token(parsed: argparse.Namespace) -> str:
    if "-" in (parsed.token, parsed.token_file):
        return to_utf8(sys.stdin.buffer.readline(_MAX_TOKEN_BYTES)).decode(errors="replace")
    if parsed.token_file is None:
        return str(parsed.token)
    return read_secret(parsed.token_file).decode(errors="replace")


def _save_address(installation: Installation, address: IPAddress) -> None:
    """Let the daemon search at a member's own address. A restored machine may know no other way to its cluster."""
    if all(vip.address != address for vip in survey(installation.options, is_about_file=True).resolved.vips):
        pki = installation.directory / PKI_NAME
        save_addresses(pki, {*load_addresses(pki), str(address)})


def _set_up(installation: Installation, token: Token, parsed: argparse.Namespace, client: Client) -> None:
    checks.check_new_machine(installation, client)
    request = {"token": token.write(), "name": installation.node, "sends_rejoin": True}
    if not parsed.ignore_version:
        request["release"] = __version__
    endpoint = Endpoint(address=str(parsed.address), port=parsed.port)
    certificate, answer = anyio.run(ask_to_join, endpoint, token, request)
    member = text(answer, "node")
    version = Version.from_json(part(answer, "version"))
    authority = Authority(certificate=certificate, key=text(answer, "ca_key"))
    with installation.stage(version, "witness" if parsed.witness else "member", authority) as staged:
        found = checks.check_configuration(staged, installation, "change the cluster's port with `kubevip edit`")
        raft_port = find_raft_port(found)
        if parsed.raft_port not in (None, raft_port):
            raise SetupError(f"the cluster's election does not use port {parsed.raft_port}: join without --raft-port")
        if parsed.witness and raft_port is None:
            raise SetupError("a pair has no votes, so it has no use for a witness: join without --witness")
        _check_arp(found, parsed.address)
        if not parsed.witness:  # a cluster may need this machine's vote while the cloud's API is down
            checks.check_announcers(found, staged, installation, only_warns=True)
        if parsed.dry_run:
            print(f"{member} accepts the token.")
            print(f"{installation.config_file} would be version {version.number} of the cluster's configuration.")
            return
        peers = {name: str(address) for name, address in part(answer, "peers").items()}
        save_peers(staged.options.state_dir, {**peers, member: text(answer, "address")})
        installation.install(staged, version)
    print(f"Wrote {installation.config_file} and the cluster's keys, which came from {member}.")
    if answer.get("has_local_edits"):
        print(f"{member} also has a local edit. To pass it on, run `kubevip apply` there.")
    if answer.get("is_replacement"):
        print(f"The earlier {installation.node} has a valid certificate too, unless the key was replaced since.")
        print(f"If its disk still exists, shut it out after this join: {RENEW_COMMAND}")


def _check_arp(found: Survey, asked: IPAddress) -> None:
    """Check that a cluster on a LAN is in this machine's subnet. Warn if a member answers, but no virtual IP does."""
    vips = found.resolved.vips
    addresses = [vip.address for vip in vips if network.uses_arp(vip)]
    if vips and (vips[0].is_routed or not addresses):
        return
    checks.find_interface(asked)
    if not addresses or asked in addresses:
        return
    network.warn_of_cloud()
    with suppress(KubevipError, OSError):  # this machine cannot ask
        if not checks.find_owner(addresses[0], checks.find_interface(addresses[0])):
            print(f"Warning: no machine answers for {addresses[0]}. {network.CLOUD_ADVICE}.")


async def ask_to_join(endpoint: Endpoint, token: Token, request: Message) -> tuple[str, Message]:
    """Return the CA's certificate and the member's answer. Retry for a while, because the address may be moving."""
    end = anyio.current_time() + RETRY_SECONDS
    while True:
        try:
            return await _present_token(endpoint, token, request)
        except RefusedError as error:
            raise SetupError(f"the cluster refuses this machine: {error}") from None
        except ChannelError as error:
            if anyio.current_time() >= end:
                hints = filter(
                    None, (checks.explain_missing_subnet(ip_address(endpoint.address)), network.CLOUD_ADVICE)
                )
                raise KubevipError(
                    f"{error}: check that no firewall blocks port {endpoint.port}/tcp. If the virtual IP is down or "
                    f"has changed, give the address of any running member instead. {'. '.join(hints)}"
                ) from None
        await anyio.sleep(service.POLL_SECONDS)


async def _present_token(endpoint: Endpoint, token: Token, request: Message) -> tuple[str, Message]:
    """Verify the cluster, and only then send it the request with the token."""
    certificate = text(await ask(endpoint, make_joining_context(None), "ca"), "certificate")
    if not token.is_for(certificate):
        raise SetupError(
            f"the token is not for the cluster at {endpoint.address}: check the address, "
            "and run `kubevip token` on a member"
        )
    return certificate, await ask(endpoint, make_joining_context(certificate), "join", request)


async def _ask_to_return(endpoint: Endpoint, token: Token, installation: Installation) -> None:
    """Present the token to any member, in case `kubevip leave --lost` has removed this machine."""
    context = make_joining_context(installation.read_ca_certificate())
    request = {"token": token.write(), "name": installation.node}
    peers = [
        address for name, address in load_peers(installation.options.state_dir).items() if name != installation.node
    ]
    for address in dict.fromkeys([endpoint.address, *peers]):
        try:
            answer = await ask(Endpoint(address=address, port=endpoint.port), context, "rejoin", request)
        except KubevipError:  # the cluster may be down until this machine starts
            continue
        if refusal := text(answer, "refusal"):
            raise SetupError(f"{installation.node} was removed, and the cluster refuses it: {refusal}")
        return
    print(f"No member has confirmed the name {installation.node}. If it was removed, run this command again later.")


def _check_same_cluster(installation: Installation, token: Token, *, is_witness: bool) -> None:
    node = installation.node
    if not token.is_for(installation.read_ca_certificate()):
        raise SetupError(
            f"{node} is a member of another cluster, or the cluster's key was replaced: use a new token, or run "
            "`kubevip leave` first"
        )
    if is_witness != (installation.read_role() == "witness"):
        raise SetupError(
            f"{node} has joined {'without' if is_witness else 'with'} --witness: run `kubevip leave` first"
        )
