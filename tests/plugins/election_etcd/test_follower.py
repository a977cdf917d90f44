"""The follower of the keys, when etcd compacts its history between a list and a watch."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from anyio import Event, create_task_group, fail_after
from attrs import evolve
from tests.support.servers.etcd_members import Member

from kubevip_election_etcd._client.connection import Connection, connect
from kubevip_election_etcd._client.credentials import Credentials
from kubevip_election_etcd._client.endpoint import parse_endpoint
from kubevip_election_etcd._client.values import Listing, Put
from kubevip_election_etcd._driver.alarm import SpaceAlarm
from kubevip_election_etcd._driver.follower import Follower
from kubevip_election_etcd._driver.groups import Groups
from kubevip_election_etcd._driver.lease import LeaseRenewer
from kubevip_election_etcd._driver.writer import Writer
from kubevip_election_etcd._election.keys import Keys
from kubevip_election_etcd._election.table import GroupTable
from kubevip_election_etcd._election.timing import Timing

pytestmark = [pytest.mark.anyio, pytest.mark.etcd, pytest.mark.on_asyncio]


class Late:
    """A connection whose first list is so old that etcd has compacted the later revisions."""

    def __init__(self, connection: Connection) -> None:
        self._connection, self._lists = connection, 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connection, name)

    async def list(self, prefix: bytes) -> Listing:
        self._lists += 1
        listing = await self._connection.list(prefix)
        return evolve(listing, keys=(), revision=1) if self._lists == 1 else listing


async def test_follower_lists_again_after_a_compaction(etcd_server: Member, tmp_path: Path) -> None:
    keys = Keys(prefix=f"/{tmp_path.name}")
    alarm = SpaceAlarm(keys.drained, list)
    table, writer, keeper = GroupTable("n1", keys), Writer(), LeaseRenewer(Timing(ttl_seconds=3), alarm, list, list)
    seen = Event()

    def listed() -> None:
        if len(table["api"].queue):
            seen.set()

    follower = Follower(table, Groups("n1", table, writer, keeper, alarm), writer, 3, listed)
    async with connect(parse_endpoint(etcd_server.url), Credentials(), 2.0) as connection:
        grant = await connection.grant(60)
        for value in (b"n2 0", b"n2 50", b"n2"):
            await connection.write([Put(key=keys.candidate("api", grant.lease), value=value, lease=grant.lease)])
        etcd_server.ask("kv/compaction", {"revision": (await connection.list(keys.all)).revision})
        async with create_task_group() as tg:
            late: Any = Late(connection)
            tg.start_soon(follower.run, late)
            with fail_after(10):
                await seen.wait()
            tg.cancel_scope.cancel()
    assert [candidate.node for candidate in table["api"].queue] == ["n2"]
