"""etcd election: the node whose key came first holds a group."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager

from kubevip import Description, ElectionProvider, Finding, Host, Outlook, Provider, hookimpl
from kubevip.abc import Election
from kubevip_election_etcd._config import EtcdConfig


def open_etcd(config: EtcdConfig, host: Host) -> AbstractAsyncContextManager[Election]:
    """Open the election; it connects to etcd with the first candidacy."""
    from kubevip_election_etcd._driver.election import open_instance

    return open_instance(config, host)


def describe_etcd(config: EtcdConfig, outlook: Outlook) -> Description:
    """Describe the election on this machine."""
    from kubevip_election_etcd._description import describe

    return describe(config, outlook)


async def examine_etcd(config: EtcdConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check whether the endpoints answer."""
    from kubevip_election_etcd._examination import examine

    return await examine(config)


def claims_etcd(config: EtcdConfig) -> str:
    """Name the prefix of the keys: two instances with one prefix would stand for the same groups."""
    return f"etcd prefix {config.prefix}"


ETCD = Provider(
    name="etcd",
    summary="The first in line in etcd holds the virtual IPs",
    config=EtcdConfig,
    open=open_etcd,
    describe=describe_etcd,
    examine=examine_etcd,
    claims=claims_etcd,
)


@hookimpl
def kubevip_elections() -> Iterable[ElectionProvider]:
    """Provide the election `etcd`."""
    yield ETCD
