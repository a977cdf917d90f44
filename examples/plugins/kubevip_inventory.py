"""The source "inventory": a virtual IP and a load balancer for each site of a JSON file.

`sites.json` is a sample inventory, and `inventory.yaml` is a configuration that reads it.
"""

import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

from anyio import move_on_after, to_thread
from attrs import frozen

from kubevip import (
    Backend,
    Desired,
    Feed,
    Host,
    IPAddress,
    LoadBalancer,
    Place,
    Places,
    Port,
    Provider,
    Section,
    VirtualIP,
    hookimpl,
    structure,
)
from kubevip.errors import ConfigError


@frozen(kw_only=True)
class InventoryConfig:
    """`sources: {inventory: {file: /etc/sites.json, group: sites}}`."""

    file: Path
    """The inventory."""
    group: str
    """The group of kubevip's own file that holds the addresses."""


@frozen(kw_only=True)
class Site:
    name: str
    address: IPAddress
    port: Port
    servers: tuple[IPAddress, ...]


@frozen(kw_only=True)
class Sites:
    sites: tuple[Site, ...]


class Inventory:
    def __init__(self, config: InventoryConfig) -> None:
        self._config = config
        self._places = Places(root=Place(file=str(config.file)))

    async def run(self, feed: Feed) -> None:
        """Read the file once a second, and at once after `kubevip reload`."""
        last = None
        while True:
            asked = feed.reload.value
            try:
                desired = await to_thread.run_sync(self._read)
            except ConfigError as error:
                feed.reject(error.problems)  # the last good snapshot stays, and `kubevip status` shows why
                last = None
            else:
                if desired != last:
                    feed.publish(desired)  # always everything; the core finds what has changed
                last = desired
            with move_on_after(1.0):
                await feed.reload.wait_until(lambda count, asked=asked: count != asked)

    def _read(self) -> Desired:
        try:
            data = json.loads(self._config.file.read_text())
        except (OSError, ValueError) as error:
            raise ConfigError([self._places.problem(f"cannot be read as JSON: {error}")]) from None
        sites = structure(Section(provider="inventory", data=data, places=self._places), Sites).sites
        return Desired(
            vips=tuple(VirtualIP(name=it.name, address=it.address, group=self._config.group) for it in sites),
            load_balancers=tuple(
                LoadBalancer(
                    name=it.name,
                    protocol="tcp",
                    proxy="tcp",
                    port=it.port,
                    bind_to=(it.name,),
                    backends=tuple(Backend(address=str(server), port=it.port) for server in it.servers),
                )
                for it in sites
            ),
        )


@asynccontextmanager
async def open_inventory(config: InventoryConfig, host: Host) -> AsyncIterator[Inventory]:
    yield Inventory(config)


INVENTORY = Provider(name="inventory", summary="Sites of a JSON file", config=InventoryConfig, open=open_inventory)


@hookimpl
def kubevip_config_sources() -> Iterator[Provider]:
    yield INVENTORY
