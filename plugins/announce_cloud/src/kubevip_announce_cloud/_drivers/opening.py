"""Opens the driver of a section of the configuration, and imports only the libraries that this driver needs."""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING

from kubevip import in_background
from kubevip.errors import AnnounceError, Permanent, how_to_install
from kubevip_announce_cloud._config import AwsConfig, HosterConfig
from kubevip_announce_cloud._drivers.hoster import HosterDriver

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from kubevip import Host, Outlook
    from kubevip_announce_cloud._config import DriverConfig
    from kubevip_announce_cloud._driver import Driver


class MissingLibraryError(Permanent, AnnounceError):
    """The extra that a driver needs is not installed."""


def require_botocore() -> None:
    """Raise `MissingLibraryError` unless the driver for AWS can be imported."""
    if find_spec("botocore") is None:
        raise MissingLibraryError(f"the announcer aws needs botocore: {how_to_install('aws')}")


@asynccontextmanager
async def open_driver(config: DriverConfig, host: Host | Outlook) -> AsyncGenerator[Driver]:
    """Open a driver. Libraries are imported in a thread, because that takes longer than a lease lasts."""
    if isinstance(config, HosterConfig):
        yield HosterDriver(config, host)
    elif isinstance(config, AwsConfig):
        require_botocore()
        await in_background(partial(import_module, "kubevip_announce_cloud._drivers.aws"))
        from kubevip_announce_cloud._drivers.aws import open_aws

        async with open_aws(config) as aws:
            yield aws
    else:
        await in_background(partial(import_module, "kubevip_announce_cloud._drivers.hetzner"))
        from kubevip_announce_cloud._drivers.hetzner import open_hetzner

        async with open_hetzner(config) as hetzner:
            yield hetzner
