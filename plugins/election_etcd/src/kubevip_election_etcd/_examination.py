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
    found: dict[str, Finding] = {place.url: Finding(fact="") for place in config.places}

    async def ask(place: Endpoint) -> None:
        found[place.url] = await _ask(config, place)

    async with create_task_group() as tg:
        for place in config.places:
            tg.start_soon(ask, place)
    return list(found.values())


async def _ask(config: EtcdConfig, place: Endpoint) -> Finding:
    began = current_time()
    try:
        async with connect(place, credentials_of(config), ANSWER_SECONDS) as connection:
            listing = await connection.list(config.prefix.encode() + b"/")
    except EtcdError as error:
        others = len(config.places) - 1
        return Finding(
            fact=str(error),
            consequence=f"{others} other endpoint{'s are' if others > 1 else ' is'} left" if others else "nobody holds",
            remedy="see whether etcd runs there, and whether caFile, certFile and the user are those of this etcd",
        )
    took = round(1000 * (current_time() - began))
    return Finding(fact=f"{place.url} answers within {took} ms; {len(listing.keys)} candidacies are written there")
