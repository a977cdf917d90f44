"""Asks this node's daemon how a command can reach the members."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.errors import ControlError
from kubevip.status import number, part, read_status, text
from kubevip_cluster._channel.client import Endpoint
from kubevip_cluster._channel.listeners import LOCAL_ADDRESS
from kubevip_cluster._config import PROVIDER
from kubevip_cluster._setup.installation import CA_KEY_NAME, PKI_NAME

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip.control import Client
    from kubevip.status import Status


@frozen(kw_only=True)
class Members:
    """This node's status and files, and the endpoints of the other members by name."""

    status: Status
    config_file: Path
    pki: Path
    own: Endpoint
    peers: Mapping[str, Endpoint]


def advise_on_observer(config_file: Path) -> str:
    """Say how to get the observer back that `init` or `join` has written; "" if neither has run here."""
    directory = config_file.parent
    if not (directory / CA_KEY_NAME).exists():
        return ""
    settings = f"pki: {directory / PKI_NAME}, caKey: {directory / CA_KEY_NAME}, acceptApply: true"
    return f"set `observers: {{cluster: {{{settings}}}}}` in {config_file} on each member that lacks it"


def list_members(client: Client) -> Members:
    """Return the members.

    :raises KubevipError: when no daemon runs, or it has no open observer `cluster`.
    """
    status = read_status(client.request("status"))
    config_file = Path(text(part({"answer": client.request("process")}, "answer"), "config"))
    observer = next((it for it in status.services if (it.kind, it.provider) == ("observer", PROVIDER)), None)
    if observer is None:
        advice = advise_on_observer(config_file) or "set `observers: {cluster: {acceptApply: true}}`"
        raise ControlError(f"this node does not talk to other members: {advice}")
    if observer.problem:
        raise ControlError(f"observer {observer.name}: {observer.problem}")
    answer = part({"answer": client.request("list", {}, ("observer", observer.name))}, "answer")
    port = int(number(answer, "port") or 0)
    return Members(
        status=status,
        config_file=config_file,
        pki=Path(text(answer, "pki")),
        own=Endpoint(name=status.node, address=str(LOCAL_ADDRESS), port=port),
        peers={name: Endpoint(name=name, address=str(it), port=port) for name, it in part(answer, "peers").items()},
    )
