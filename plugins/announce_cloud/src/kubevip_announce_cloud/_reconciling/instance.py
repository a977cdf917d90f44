"""Opens the announcer of one section of the configuration, with its driver and its background tasks."""

from __future__ import annotations

from contextlib import asynccontextmanager
from hashlib import sha256
from ipaddress import IPv4Network
from typing import TYPE_CHECKING

from anyio import create_task_group, to_thread

from kubevip_announce_cloud._config import AwsConfig, HetznerConfig, has_anchors
from kubevip_announce_cloud._drivers.opening import open_driver
from kubevip_announce_cloud._reconciling import anchors
from kubevip_announce_cloud._reconciling.announcer import CloudAnnouncer
from kubevip_announce_cloud._reconciling.locations import Locations, load
from kubevip_netfilter.kept_table import table_name

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from kubevip import Host
    from kubevip_announce_cloud._config import DriverConfig

#: AWS translates an Elastic IP at the internet gateway, so no client has a private address (RFC 1918, RFC 6598).
_VPC_NETWORKS = tuple(map(IPv4Network, ("10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16")))


@asynccontextmanager
async def open_instance(config: DriverConfig, host: Host) -> AsyncGenerator[CloudAnnouncer]:
    """Open the announcer. This succeeds without the API, so that a holder can restart while the API is down."""
    file = host.state_dir / _file_name(config)
    locations = Locations(await to_thread.run_sync(load, file))
    async with open_driver(config, host) as driver, create_task_group() as tasks:
        announcer = CloudAnnouncer(driver, locations, config.poll, host.handed_over)
        tasks.start_soon(announcer.run)
        tasks.start_soon(locations.keep_saved, file)
        tasks.start_soon(locations.forget_unused, announcer.is_in_use)
        if has_anchors(config):
            internal = _VPC_NETWORKS if isinstance(config, AwsConfig) else ()
            tasks.start_soon(anchors.keep_table, table_name("anchors", host.instance), locations.anchors, internal)
        yield announcer
        tasks.cancel_scope.cancel()


def _file_name(config: DriverConfig) -> str:
    """Name the file of saved locations after the account, because a node may have several of these announcers."""
    if isinstance(config, HetznerConfig):
        account = str(config.token_file)
    elif isinstance(config, AwsConfig):
        account = config.region
    else:
        account = " ".join(config.is_here)
    return f"cloud-{sha256(account.encode()).hexdigest()[:8]}.json"
