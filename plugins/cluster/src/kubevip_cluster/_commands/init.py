"""`kubevip init` makes this machine the first member of a new cluster, or of one that was restored from backups."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip.cli import read_machine, survey
from kubevip_cluster._commands.first_version import FirstFile, make_default_version
from kubevip_cluster._commands.settling import wait_for_cluster
from kubevip_cluster._commands.token import DEFAULT_HOURS, find_observer, find_raft_port, make_token, write_join
from kubevip_cluster._config import DEFAULT_PORT, DEFAULT_RAFT_PORT, PROVIDER
from kubevip_cluster._setup import checks, network, router_ids, service
from kubevip_cluster._setup.installation import Installation, SetupError
from kubevip_cluster._setup.resilience import SPLIT_BRAIN, Cluster
from kubevip_cluster._setup.template import HOW_TO_EDIT

if TYPE_CHECKING:
    import argparse

    from kubevip import IPAddress
    from kubevip.control import Client
    from kubevip.status import Status


def run(parsed: argparse.Namespace, client: Client) -> None:
    """Set up the machine unless an earlier run has, start the daemon, and print the command for the other machines."""
    installation = Installation.of(parsed)
    if parsed.restore:
        _restore(installation, parsed, client)
        return
    if parsed.pair and parsed.raft_port:
        raise SetupError("a pair does not use raft: leave out --pair or --raft-port")
    if not parsed.pair and (parsed.port or DEFAULT_PORT) == (parsed.raft_port or DEFAULT_RAFT_PORT):
        raise SetupError("kubevip needs two ports: choose different ones for --port and --raft-port")
    file = None
    address = parsed.address
    if isinstance(address, Path):
        file = FirstFile(address, installation, parsed)
        address = file.vip.address
    if installation.is_member():
        installation = installation.with_certified_name()
        _check_same_cluster(installation, address, parsed)
        print(f"{installation.node} is set up for {address} already.")
        if file is not None:
            print(f"If you have edited the file since, run: kubevip apply {parsed.address}")
    else:
        if file is not None and parsed.address.resolve() == installation.config_file.resolve():
            raise SetupError(f"`kubevip init` writes {installation.config_file} itself: rename your file")
        checks.check_new_machine(installation, client)
        _set_up(installation, address, file, parsed)
    if parsed.dry_run:
        print("This was a dry run: nothing was changed.")
        return

    found = survey(installation.options)
    if service.start(installation, client, is_wanted=not parsed.no_start):
        # The checks ran with this shell's credentials and proxy, which the daemon may lack. Once the cluster has
        # grown, a problem of one address is no failure of `init`.
        if routed := {vip.name for vip in found.resolved.vips if vip.is_routed}:
            service.wait_for_status(client, lambda it: len(Cluster(it).names) > 1 or Cluster(it).has_moved(routed))
        cluster = _wait_until_served(installation, client)
        print(cluster.describe(str(address)))
        print(HOW_TO_EDIT)
        is_alone = len(cluster.names) == 1
    else:
        is_alone = True
    if not is_alone:
        print(f"To add a machine, run this on it within {DEFAULT_HOURS} hours:")
    elif parsed.pair:
        print(f"A pair has a price for {address}. {SPLIT_BRAIN}")
        print(f"Run this on the other machine within {DEFAULT_HOURS} hours:")
    else:
        print(f"Run this on two more machines within {DEFAULT_HOURS} hours:")
    print(f"    {write_join(found, make_token(found))}")


def _set_up(installation: Installation, address: IPAddress, file: FirstFile | None, parsed: argparse.Namespace) -> None:
    interface = ""
    used_ids: dict[int, str] = {}
    if file is None or network.uses_arp(file.vip):
        interface = checks.find_interface(address)
        network.warn_of_cloud()
        checks.check_free(address, interface)
        if parsed.pair:
            used_ids = router_ids.listen_for_ids(interface)
    else:
        checks.check_unassigned(address)
        checks.check_route(address)
    version = evolve(
        make_default_version(address, parsed, used_ids) if file is None else file.make_version(used_ids),
        number=1,
        time=time.time(),  # noqa: TID251 -- other machines compare it
        author=f"`kubevip init` on {installation.node}",
    )
    bootstraps_once = file is not None and file.vip.is_routed and not parsed.pair  # see `_member/role.py`
    port_remedy = "choose other ports with --port and --raft-port"
    if file is not None:
        port_remedy += f", or in {parsed.address}"
    with installation.stage(version, "new" if bootstraps_once else "first", None) as staged:
        found = checks.check_configuration(staged, installation, port_remedy)
        if file is not None:
            checks.check_announcers(found, staged, installation, only_warns=parsed.no_start)
        if interface:
            print(f"{address} is free on {interface}.")
        if parsed.dry_run:
            text = version.write_text(installation.directory).decode(errors="replace")
            print(f"{installation.config_file} would be:\n\n{text}")
        else:
            installation.install(staged, version)
            print(f"Wrote {installation.config_file} and the cluster's keys.")


def _wait_until_served(installation: Installation, client: Client) -> Cluster:
    service.wait_for_status(client, lambda status: Cluster(status).is_served)
    return wait_for_cluster(installation, client)


def _check_same_cluster(installation: Installation, address: IPAddress, parsed: argparse.Namespace) -> None:
    found = survey(installation.options)
    observer = find_observer(found)
    raft_port = find_raft_port(found)
    has_address = any(vip.address == address for vip in found.resolved.vips)
    has_ports = parsed.port in (None, observer and observer.port) and parsed.raft_port in (None, raft_port)
    if not has_address or not has_ports or parsed.pair != (raft_port is None):
        raise SetupError(
            f"{installation.node} is a member of a cluster with another address, port or election: change that "
            "cluster with `kubevip edit`, or run `kubevip leave` first"
        )


def _restore(installation: Installation, parsed: argparse.Namespace, client: Client) -> None:
    """Let the daemon bootstrap the cluster once. The role stays, so silence never makes it do that again."""
    if parsed.pair or parsed.port or parsed.raft_port or parsed.timing not in (None, "quick"):
        raise SetupError("--restore keeps the restored configuration: change that later, with `kubevip edit`")
    if not installation.is_member():
        raise SetupError(f"{installation.directory} has no member's files: restore it from this machine's backup first")
    if installation.read_role() == "witness":
        raise SetupError("a witness holds no address at which the others could find it: run this on another member")
    installation = installation.with_certified_name()
    if parsed.dry_run:
        print(f"{installation.node} would start the cluster again, unless a member answers. Nothing was changed.")
        return
    if not service.start(installation, client, is_wanted=not parsed.no_start):
        raise SetupError("kubevip does not run yet: start it, and run this command again")

    status = service.wait_for_status(client, lambda status: bool(_find_open_observer(status) and status.elections))
    if Cluster(status).election.state != "open":
        _check_unserved(installation)
        client.request("restore", {}, ("observer", _find_open_observer(status)))
    cluster = _wait_until_served(installation, client)
    found = survey(installation.options)
    address = next((vip.address for vip in found.resolved.vips), "ADDRESS")
    option = " --pair" if find_raft_port(found) is None else ""
    print(f"The cluster runs, with {', '.join(cluster.names)}.")
    print(
        f"Run this on each other restored machine, even if it has joined by itself:\n    kubevip init {address}{option}"
    )
    if any(vip.is_routed for vip in found.resolved.vips):
        print("If this machine's address has changed, they may not find it. Then run this on them:")
        print(f"    {write_join(found, make_token(found))}")


def _find_open_observer(status: Status) -> str:
    rows = (it for it in status.services if (it.kind, it.provider, it.state) == ("observer", PROVIDER, "open"))
    return next((row.name for row in rows), "")


def _check_unserved(installation: Installation) -> None:
    """Check that no cluster runs behind a firewall, by asking the network for the first virtual IP."""
    machine = read_machine()
    for vip in survey(installation.options).resolved.vips[:1]:
        interface = machine.device_for(vip.address)
        can_ask = machine.has_subnet_for(vip.address, interface) and not vip.is_routed
        if can_ask and (owner := checks.find_owner(vip.address, interface)):
            raise SetupError(
                f"{owner} holds {vip.address}, so the cluster seems to run. This machine joins it by itself; if it "
                "does not, run `kubevip doctor`"
            )
