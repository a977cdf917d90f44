"""Lets `init` and `join` wait until they can tell which failures the cluster survives."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import anyio

from kubevip import Kind
from kubevip.cli import survey
from kubevip.errors import KubevipError
from kubevip_cluster._commands.members import list_members
from kubevip_cluster._commands.sessions import read_statuses
from kubevip_cluster._setup import service
from kubevip_cluster._setup.resilience import FEWEST_VOTERS, Cluster

if TYPE_CHECKING:
    from collections.abc import Collection

    from kubevip.control import Client
    from kubevip_cluster._setup.installation import Installation


def wait_for_cluster(installation: Installation, client: Client) -> Cluster:
    """Return the cluster when it has settled; see `service.wait_until_settled`."""
    elections = survey(installation.options, is_about_file=True).resolved.of_kind(Kind.ELECTION)
    raft = next((it.config for it in elections if it.provider.name == "raft"), None)
    status = service.wait_until_settled(client, getattr(raft, "max_voters", FEWEST_VOTERS), partial(_find_off, client))
    return Cluster(status, list_members(client).peers)


def _find_off(client: Client, silent: Collection[str]) -> Collection[str]:
    """Return the members that do not answer on the channel either. A member that is getting its vote does answer."""
    try:
        members = list_members(client)
    except KubevipError:  # the observer is starting
        return ()
    endpoints = {name: endpoint for name, endpoint in members.peers.items() if name in silent}
    if not endpoints:
        return ()
    return endpoints.keys() - anyio.run(read_statuses, endpoints, members.pki).keys()
