"""Registers the announcers for networks in which ARP moves no address.

"hetzner", "aws" and "hoster" are one announcer with three drivers. "probe" lets a managed load balancer find the
holder. The functions import their modules late, so that a node without these announcers does not pay for them.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, TypeVar

from kubevip import Provider, Socket, hookimpl
from kubevip_announce_cloud._config import AwsConfig, HetznerConfig, HosterConfig, ProbeConfig, has_anchors

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from contextlib import AbstractAsyncContextManager
    from pathlib import Path

    from kubevip import AnnouncerProvider, Description, Finding, Host, Outlook
    from kubevip.abc import Announcer
    from kubevip_announce_cloud._config import DriverConfig

ConfigT = TypeVar("ConfigT", bound="DriverConfig")


def open_with_driver(config: DriverConfig, host: Host) -> AbstractAsyncContextManager[Announcer]:
    """Open an announcer that has a driver."""
    from kubevip_announce_cloud._reconciling.instance import open_instance

    return open_instance(config, host)


def describe_driver(config: DriverConfig, outlook: Outlook) -> Description:
    """Describe an announcer that has a driver."""
    from kubevip_announce_cloud._describe import describe_driver

    return describe_driver(config, outlook)


async def examine_driver(provider: str, config: DriverConfig, outlook: Outlook) -> Sequence[Finding]:
    """Test the credentials and the permissions of a driver."""
    from kubevip_announce_cloud._examination import examine_driver

    return await examine_driver(provider, config, outlook)


def remove_anchors(instance: str, state_dir: Path) -> Sequence[str]:
    """Remove the table that translates anchors."""
    from kubevip_netfilter.kept_table import remove_table, table_name

    table = table_name("anchors", instance)
    return [f"table {table}"] if remove_table(table) else []


def open_probe(config: ProbeConfig, host: Host) -> AbstractAsyncContextManager[Announcer]:
    """Open the announcer "probe"."""
    from kubevip_announce_cloud._probe import open_probe

    return open_probe(config, host)


def describe_probe(config: ProbeConfig, outlook: Outlook) -> Description:
    """Describe the announcer "probe"."""
    from kubevip_announce_cloud._describe import describe_probe

    return describe_probe(config, outlook)


async def examine_probe(config: ProbeConfig, outlook: Outlook) -> Sequence[Finding]:
    """Look for routes that keep this node from reaching the holder."""
    from kubevip_announce_cloud._examination import find_local_routes

    return await find_local_routes(outlook)


def _with_driver(name: str, summary: str, config: type[ConfigT]) -> Provider[ConfigT, Announcer]:
    return Provider(
        name=name,
        summary=summary,
        config=config,
        open=open_with_driver,
        describe=describe_driver,
        examine=partial(examine_driver, name),
        stays_open=lambda config: True,  # so that the first Service waits for no import and no login
        claims=lambda config: "the table that translates anchors" if has_anchors(config) else "",
        cleanup=remove_anchors,
        needs_one_holder=True,
        is_routed=True,
    )


HETZNER = _with_driver("hetzner", "Move a Floating IP or an alias IP of Hetzner Cloud", HetznerConfig)
AWS = _with_driver("aws", "Move a host route or an Elastic IP of AWS", AwsConfig)
HOSTER = _with_driver("hoster", "Move an address at any hoster, by two commands", HosterConfig)

PROBE = Provider(
    name="probe",
    summary="Pass the HTTP health check of a cloud's load balancer only on the holder",
    config=ProbeConfig,
    open=open_probe,
    describe=describe_probe,
    examine=examine_probe,
    sockets=lambda config: (Socket(port=config.port),),
    stays_open=lambda config: True,
    is_routed=True,
)


@hookimpl
def kubevip_announcers() -> Iterable[AnnouncerProvider]:
    """Provide the announcers."""
    yield HETZNER
    yield AWS
    yield HOSTER
    yield PROBE
