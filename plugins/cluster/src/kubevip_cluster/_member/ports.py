"""Finds the TCP ports that a new version needs, and that other programs on this member have taken."""

from __future__ import annotations

from collections import defaultdict
from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip.status import number, read_status, rows, text
from kubevip_cluster._versions.effects import TakenPort, write_endpoint
from kubevip_dataplane.ports import Endpoint, find_programs

if TYPE_CHECKING:
    from kubevip_cluster._channel.connection import Message


def list_taken_ports(validation: Message, status: Message) -> list[TakenPort]:
    """Return the taken ports among the new sockets in the daemon's answer to `validate`. Blocks."""
    wanted = _read_sockets(validation, "sockets")
    running = _read_sockets(validation, "running_sockets")
    waiting = {it.on for it in read_status(status).listeners if it.problem and not it.is_listening}
    # These are skipped because kubevip itself listens there, and two load balancers may swap their ports.
    own = {
        endpoint for endpoints in running.values() for endpoint in endpoints if write_endpoint(*endpoint) not in waiting
    }
    programs = find_programs({endpoint for endpoints in wanted.values() for endpoint in endpoints} - own, own)
    taken: list[TakenPort] = []
    for balancer, endpoints in wanted.items():
        is_added = balancer in running and running[balancer] <= endpoints
        for endpoint in endpoints & programs.keys():
            address = str(endpoint.address or "")
            taken.append(TakenPort(balancer, address, endpoint.port, programs[endpoint], is_added))
    return sorted(taken)


def _read_sockets(validation: Message, key: str) -> dict[str, set[Endpoint]]:
    """Return the sockets of each load balancer."""
    sockets = defaultdict[str, set[Endpoint]](set)
    for row in rows(validation, key):
        address = ip_address(text(row, "address")) if text(row, "address") else None
        sockets[text(row, "balancer")].add(Endpoint(address, int(number(row, "port") or 0)))
    return dict(sockets)
