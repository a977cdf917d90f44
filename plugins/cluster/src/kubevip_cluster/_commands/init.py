"""`kubevip init` makes this machine the first member of a new cluster."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from kubevip import Kind
from kubevip.cli import survey
from kubevip_cluster._commands.members import list_members
from kubevip_cluster._commands.token import DEFAULT_HOURS, make_token, write_join
from kubevip_cluster._setup import checks, service
from kubevip_cluster._setup.installation import Installation, SetupError
from kubevip_cluster._setup.resilience import SPLIT_BRAIN, Cluster
from kubevip_cluster._setup.template import write_configuration
from kubevip_cluster._versions.version import Version

if TYPE_CHECKING:
    import argparse

    from kubevip.control import Client


def run(parsed: argparse.Namespace, client: Client) -> None:
    """Set up the machine unless an earlier run has, start the daemon, and print the command for the other machines."""
    installation = Installation.of(parsed)
    if installation.is_member():
        _check_same_cluster(installation, parsed)
        print(f"{installation.node} is set up for {parsed.address} already.")
    else:
        _set_up(installation, parsed, client)
    if parsed.dry_run:
        print("This was a dry run: nothing was changed.")
        return

    if service.start(installation, client, is_wanted=not parsed.no_start):
        status = service.wait_for_status(client, lambda status: Cluster(status).is_settled())
        cluster = Cluster(status, list_members(client).peers)
        print(cluster.describe(str(parsed.address)))
        is_alone = len(cluster.names) == 1
    else:
        is_alone = True
    if not is_alone:
        print(f"To add a machine, run this on it within {DEFAULT_HOURS} hours:")
    elif parsed.pair:
        print(f"A pair has a price for {parsed.address}. {SPLIT_BRAIN}")
        print(f"Run this on the other machine within {DEFAULT_HOURS} hours:")
    else:
        print(f"Run this on two more machines within {DEFAULT_HOURS} hours:")
    found = survey(installation.options)
    print(f"    {write_join(found, make_token(found))}")


def _set_up(installation: Installation, parsed: argparse.Namespace, client: Client) -> None:
    checks.check_new_machine(installation, client)
    interface = checks.find_interface(parsed.address)
    checks.check_free(parsed.address, interface)
    version = Version(
        number=1,
        time=time.time(),  # noqa: TID251 -- other machines compare it
        author=f"`kubevip init` on {installation.node}",
        text=write_configuration(parsed.address, is_pair=parsed.pair, timing=parsed.timing),
    )
    with installation.stage(version, "first", None) as staged:
        checks.check_configuration(staged, installation)
        print(f"{parsed.address} is free on {interface}.")
        if parsed.dry_run:
            print(f"{installation.config_file} would be:\n\n{version.write_text(installation.directory).decode()}")
        else:
            installation.install(staged, version)
            print(f"Wrote {installation.config_file} and the cluster's keys.")


def _check_same_cluster(installation: Installation, parsed: argparse.Namespace) -> None:
    resolved = survey(installation.options).resolved
    is_pair = any(election.provider.name == "vrrp" for election in resolved.of_kind(Kind.ELECTION))
    if is_pair != parsed.pair or all(vip.address != parsed.address for vip in resolved.vips):
        raise SetupError(
            f"{installation.node} is a member of a cluster with another address or election: change that cluster with "
            "`kubevip apply`, or run `kubevip leave` first"
        )
