"""Reads what the observer `cluster` tells a member that has the same certificates, through `Host.shared`.

The key `join` names one virtual IP, which may be down, or no longer configured. The observer knows more:

| shared value       | content                                                                           |
|--------------------|-----------------------------------------------------------------------------------|
| `members of PKI`   | The IP addresses at which members were last known; by name, if that is known.     |
| `restore of PKI`   | `{"is_ordered": true}` after the operator has run `kubevip init --restore` here.  |

An address is only a place to ask. Whoever answers there still has to prove its name.
"""

from __future__ import annotations

from ipaddress import ip_address

from kubevip import Host
from kubevip_election_raft._config import RaftConfig
from kubevip_election_raft._membership.discovery import Discovery
from kubevip_election_raft._wire.tcp.sockets import Endpoint


class Hints:
    """The current hints for one member. Without the observer there are none."""

    def __init__(self, config: RaftConfig, host: Host, discovery: Discovery) -> None:
        self._port = config.port
        self._configured = discovery.endpoints(config.port)
        self._members = host.shared(f"members of {config.pki_directory}")
        self._restore = host.shared(f"restore of {config.pki_directory}")

    def list_endpoints(self) -> list[Endpoint]:
        """Return where to ask for the cluster: at the configured addresses, and at those of the other members."""
        known = [Endpoint(address=ip_address(str(it)), port=self._port) for it in self._members.value.values()]
        return [*self._configured, *dict.fromkeys(known)]

    def take_restore_order(self) -> bool:
        """Return whether this machine may bootstrap the cluster. An order counts for one start only."""
        is_ordered = self._restore.value.get("is_ordered") is True
        self._restore.set({})
        return is_ordered
