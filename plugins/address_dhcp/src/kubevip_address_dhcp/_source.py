"""Gets the addresses of configured virtual IPs from a DHCP server, and publishes them to kubevip's core.

This is the source "dhcp". A source is a plugin that tells kubevip which virtual IPs exist, through a `Feed`. Every node
runs the same DHCP clients and keeps the same leases. So a failover needs neither the DHCP server nor the node that had
the address.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address
from socket import AF_INET
from typing import TYPE_CHECKING

from anyio import Event, create_task_group, fail_after, getaddrinfo, sleep

from kubevip import in_background, save_file
from kubevip_address_dhcp._client import Client
from kubevip_address_dhcp._lease import read_lease, write_lease
from kubevip_address_dhcp._network import Network
from kubevip_address_dhcp._virtual_ips import identity_of, make_desired

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from pathlib import Path

    from kubevip import Desired, Feed, Host
    from kubevip_address_dhcp._config import DhcpSourceConfig
    from kubevip_address_dhcp._lease import Lease

log = logging.getLogger("kubevip.dhcp")

#: Changes that come together are published and stored together.
GATHER_SECONDS = 0.2
LOOK_UP_SECONDS = 3.0


class DhcpSource:
    """Publishes a virtual IP for each entry that has a lease, and stores the leases for the next start."""

    def __init__(self, config: DhcpSourceConfig, host: Host) -> None:
        self._config = config
        self._host = host
        self._directory = host.state_dir / "dhcp"
        self._changed = Event()
        self._clients: list[Client] = []

    def status(self) -> Mapping[str, object]:
        """Return the leases and their problems, for `kubevip status`."""
        return {
            "leases": {it.name: str(it.lease.address) for it in self._clients if it.lease is not None},
            "problem_details": [it.describe_problem()._asdict() for it in self._clients if it.problem],
        }

    async def run(self, feed: Feed) -> None:
        """Publish the stored leases at once, and then each change, until cancelled."""
        identities = {entry.name: identity_of(entry) for entry in self._config.addresses}
        stored = await in_background(
            partial(_load, self._directory, [it.hardware_address for it in identities.values()])
        )
        self._clients = [Client(name, it, known=stored[it.hardware_address]) for name, it in identities.items()]

        published: Desired | None = None
        async with create_task_group() as tg:
            network = Network(self._host, tg)
            for entry, client in zip(self._config.addresses, self._clients, strict=True):
                tg.start_soon(self._keep_lease, network, client, entry.host_name)
            while True:
                self._changed = Event()
                addresses = {it.name: it.lease.address for it in self._clients if it.lease is not None}
                desired = make_desired(self._config, addresses)
                if desired != published:
                    published = desired
                    feed.publish(desired)
                leases = {it.identity.hardware_address: it.lease for it in self._clients}
                changed = {client_mac: lease for client_mac, lease in leases.items() if lease != stored[client_mac]}
                await in_background(partial(_store, self._directory, changed))
                stored = leases
                await self._changed.wait()
                await sleep(GATHER_SECONDS)

    async def _keep_lease(self, network: Network, client: Client, host_name: str) -> None:
        if client.lease is None and client.identity.client_id:
            # A new Pod has no stored lease, but DNS knows the address that the cluster has.
            with suppress(OSError, UnicodeError):
                with fail_after(LOOK_UP_SECONDS):
                    *_, (address, _) = (await getaddrinfo(host_name, None, family=AF_INET))[0]
                await client.find_lease(network, IPv4Address(address), self._host.rng)
                self._note_change()
        await client.run(network, self._host.rng, self._note_change)

    def _note_change(self) -> None:
        self._changed.set()


def _load(directory: Path, hardware_addresses: Iterable[str]) -> dict[str, Lease | None]:
    """Return the stored lease of each client; a file that is missing or damaged stands for none."""
    leases: dict[str, Lease | None] = {}
    for name in hardware_addresses:
        try:
            leases[name] = read_lease((directory / name).read_text(errors="replace"))
        except OSError:
            leases[name] = None
    return leases


def _store(directory: Path, leases: Mapping[str, Lease | None]) -> None:
    """Write each lease to a file that is named after its client's MAC address. An empty file means no lease."""
    try:
        for name, lease in leases.items():
            directory.mkdir(exist_ok=True)
            save_file(directory / name, write_lease(lease).encode() if lease is not None else b"", sync=False)
    except OSError as error:
        log.warning("cannot store leases in %s, so a restart needs the DHCP server: %s", directory, error.strerror)
