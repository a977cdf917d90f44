"""The etcd checks of `kubevip doctor`: each endpoint must respond, and allow reading the keys."""

from __future__ import annotations

from collections.abc import Sequence

from anyio import create_task_group, current_time

from kubevip import Finding
from kubevip_election_etcd._client.connection import connect
from kubevip_election_etcd._client.endpoint import Endpoint
from kubevip_election_etcd._client.errors import EtcdError
from kubevip_election_etcd._config import EtcdConfig
from kubevip_election_etcd._driver.election import credentials_of

#: The timeout of each request to an endpoint.
ANSWER_SECONDS = 3.0


async def examine(config: EtcdConfig) -> Sequence[Finding]:
    """Read the keys once from each endpoint, concurrently."""
    found: dict[str, Finding] = {endpoint.url: Finding(fact="") for endpoint in config.parsed_endpoints}

    async def ask(endpoint: Endpoint) -> None:
        found[endpoint.url] = await _examine_endpoint(config, endpoint)

    async with create_task_group() as tg:
        for endpoint in config.parsed_endpoints:
            tg.start_soon(ask, endpoint)
    return list(found.values())


async def _examine_endpoint(config: EtcdConfig, endpoint: Endpoint) -> Finding:
    began = current_time()
    try:
        async with connect(endpoint, credentials_of(config), ANSWER_SECONDS) as connection:
            listing = await connection.list(config.prefix.encode() + b"/")
    except EtcdError as error:
        others = len(config.parsed_endpoints) - 1
        return Finding(
            fact=str(error),
            consequence=f"{others} other endpoint{'s are' if others > 1 else ' is'} left" if others else "nobody holds",
            remedy="check that etcd runs there, and that caFile, certFile and the user belong to this etcd",
        )
    took = round(1000 * (current_time() - began))
    return Finding(fact=f"{endpoint.url} answers within {took} ms; {len(listing.keys)} candidacies are written there")
