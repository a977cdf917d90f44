"""The entry point of the etcd election, in which the node with the oldest key in etcd holds a group of virtual IPs.

kubevip's core calls `kubevip_elections` and gets a `Provider`: the election's name, its configuration class, and the
functions that run it, describe it (`kubevip check`) and test it (`kubevip doctor`). An `Outlook` tells these functions
on which node, and for which caller, the configuration is checked. The functions import gRPC only when they are called.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from attrs import evolve

from kubevip import Description, ElectionProvider, Finding, Host, Outlook, Place, Problem, Provider, Severity, hookimpl
from kubevip.abc import Election
from kubevip_election_etcd._config import EtcdConfig

_LOOPBACK = ("localhost", "127.0.0.1", "::1")


def open_etcd(config: EtcdConfig, host: Host) -> AbstractAsyncContextManager[Election]:
    """Open the election. It connects to etcd when this node first becomes a candidate."""
    from kubevip_election_etcd._driver.election import open_instance

    return open_instance(config, host)


def describe_etcd(config: EtcdConfig, outlook: Outlook) -> Description:
    """Describe the endpoints and the failover time, and validate the credential files.

    An installer may not have created the certificate directory yet. A missing directory is therefore an error only when
    the configuration of a running node is edited.
    """
    from kubevip_election_etcd._client.credentials import Credentials

    urls = ", ".join(endpoint.url for endpoint in config.parsed_endpoints)
    line = f"etcd at {urls} as {outlook.node_name}, keys below {config.prefix}; node lost {config.ttl + 1:g} s"
    directories = [it.parent for it in (config.ca_file, config.cert_file, config.key_file) if it]
    if outlook.asker == "node" and directories and not any(map(os.path.exists, directories)):
        outlook = evolve(outlook, asker="elsewhere")  # check as for another machine, where files may be missing
    problems = [
        *outlook.try_file("caFile", config.ca_file, lambda path: Credentials(ca_file=path).context()),
        *outlook.try_file(
            "passwordFile", config.password_file, lambda path: Credentials(password_file=path).password()
        ),
    ]
    pair = Credentials(cert_file=config.cert_file, key_file=config.key_file)
    key_problems = outlook.try_file(
        "keyFile", config.key_file, Path.read_bytes
    )  # OpenSSL does not say which file is missing
    problems += key_problems or outlook.try_file("certFile", config.cert_file, lambda _: pair.context())
    if not config.parsed_endpoints[0].is_secure and any(it.host not in _LOOPBACK for it in config.parsed_endpoints):
        problems.append(_warning("endpoints", "without https anybody on the network can take every group"))
    return Description(
        lines=(line,),
        firewall=tuple(
            f"out {endpoint.port}/tcp to {endpoint.host}"
            for endpoint in config.parsed_endpoints
            if endpoint.host not in _LOOPBACK
        ),
        problems=tuple(problems),
    )


def _warning(key: str, message: str) -> Problem:
    return Problem(place=Place(file="", path=(key,)), message=message, severity=Severity.WARNING)


async def examine_etcd(config: EtcdConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check whether the endpoints answer."""
    from kubevip_election_etcd._examination import examine

    return await examine(config)


def claims_etcd(config: EtcdConfig) -> str:
    """Return the key prefix as an exclusive resource: two elections that share it would compete for groups."""
    return f"etcd prefix {config.prefix}"


ETCD = Provider(
    name="etcd",
    summary="The oldest candidate in etcd holds the virtual IPs",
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
