"""The client, against a real etcd."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
from anyio import BrokenResourceError, EndOfStream, create_task_group, create_tcp_listener, fail_after
from anyio.abc import SocketAttribute, SocketStream
from tests.support.servers.etcd_members import Member

from kubevip.testing import free_port
from kubevip_election_etcd._client.connection import MAX_WRITES, Connection, connect
from kubevip_election_etcd._client.credentials import Credentials
from kubevip_election_etcd._client.endpoint import parse_endpoint
from kubevip_election_etcd._client.errors import CompactedError, EtcdError, LeaseNotFoundError
from kubevip_election_etcd._client.values import Delete, Deleted, KeyValue, Put

pytestmark = [pytest.mark.anyio, pytest.mark.etcd, pytest.mark.on_asyncio]


@asynccontextmanager
async def connected(url: str) -> AsyncGenerator[Connection]:
    with fail_after(20):
        async with connect(parse_endpoint(url), Credentials(), 2.0) as connection:
            yield connection


def prefix(folder: Path) -> str:
    return f"/{folder.name}"


async def written(connection: Connection, *keys: str) -> Sequence[bytes]:
    """Write keys with a lease of their own, and return them."""
    grant = await connection.grant(60)
    names = [key.encode() for key in keys]
    for start in range(0, len(names), MAX_WRITES):
        part = names[start : start + MAX_WRITES]
        await connection.write([Put(key=name, value=b"n1", lease=grant.lease) for name in part])
    return names


async def test_lease_takes_its_keys_with_it(etcd_server: Member, tmp_path: Path) -> None:
    async with connected(etcd_server.url) as connection:
        grant = await connection.grant(60)
        key = f"{prefix(tmp_path)}/a".encode()
        await connection.write([Put(key=key, value=b"n1", lease=grant.lease)])
        assert [(found.key, found.lease) for found in (await connection.list(key)).keys] == [(key, grant.lease)]
        async with connection.renewing(grant.lease) as renew:
            assert await renew() == grant
            await connection.revoke(grant.lease)
            assert (await connection.list(key)).keys == ()
            with pytest.raises(LeaseNotFoundError, match="has ended"):
                await renew()
        await connection.revoke(grant.lease)  # as good as revoked
        with pytest.raises(LeaseNotFoundError):
            await connection.write([Put(key=key, value=b"n1", lease=grant.lease)])


async def test_server_says_how_long_a_lease_is(etcd_server: Member) -> None:
    async with connected(etcd_server.url) as connection:
        assert (await connection.grant(1)).ttl_seconds == 2  # one and a half election timeouts, rounded up


async def test_list_has_all_of_many_keys(etcd_server: Member, tmp_path: Path) -> None:
    async with connected(etcd_server.url) as connection:
        names = await written(connection, *(f"{prefix(tmp_path)}/{number:04}" for number in range(2500)))
        listing = await connection.list(f"{prefix(tmp_path)}/".encode())
        assert [found.key for found in listing.keys] == names


async def test_key_is_deleted_only_if_it_is_still_the_same(etcd_server: Member, tmp_path: Path) -> None:
    async with connected(etcd_server.url) as connection:
        names = await written(connection, f"{prefix(tmp_path)}/a", f"{prefix(tmp_path)}/b")
        first, second = (await connection.list(f"{prefix(tmp_path)}/".encode())).keys
        deletes = [Delete(key=names[0], created=first.created - 1), Delete(key=names[1], created=second.created)]
        await connection.write(deletes)
        assert (await connection.list(f"{prefix(tmp_path)}/".encode())).keys == (first,)


async def test_watch_tells_what_changes_from_a_revision_on(etcd_server: Member, tmp_path: Path) -> None:
    async with connected(etcd_server.url) as connection:
        name = f"{prefix(tmp_path)}/".encode()
        before = await connection.list(name)
        (key,) = await written(connection, f"{prefix(tmp_path)}/a")
        async with connection.watching(name, before.revision + 1) as next_changes:
            (change,) = await next_changes()
            assert isinstance(change, KeyValue)
            assert change == (await connection.list(name)).keys[0]
            await connection.write([Delete(key=key, created=change.created)])
            assert await next_changes() == (Deleted(key=key),)


async def test_watch_says_that_a_revision_is_forgotten(etcd_server: Member, tmp_path: Path) -> None:
    async with connected(etcd_server.url) as connection:
        await written(connection, f"{prefix(tmp_path)}/a")
        etcd_server.ask("kv/compaction", {"revision": (await connection.list(b"/")).revision})
        with pytest.raises(CompactedError):
            async with connection.watching(b"/", 1) as next_changes:
                await next_changes()


async def refused(url: str) -> str:
    with pytest.raises(EtcdError) as refusal:
        async with connected(url) as connection:
            await connection.grant(5)
    assert str(refusal.value).startswith(f"{url}: ")
    return str(refusal.value)


async def test_client_names_the_endpoint_that_refuses(etcd_server: Member) -> None:
    assert "Connection refused" in await refused(f"http://127.0.0.1:{free_port()}")
    assert "does it use https?" in await refused(etcd_server.url.replace("http", "https"))


@pytest.mark.parametrize("answer", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b"\xff" * 100_000])
async def test_client_refuses_what_is_no_etcd(answer: bytes) -> None:
    async def serve(stream: SocketStream) -> None:
        async with stream:
            await stream.receive()
            with suppress(BrokenResourceError, EndOfStream):
                await stream.send(answer)
                await stream.receive()

    async with await create_tcp_listener(local_host="127.0.0.1") as listener, create_task_group() as tg:
        tg.start_soon(listener.serve, serve)
        await refused(f"http://127.0.0.1:{listener.extra(SocketAttribute.local_port)}")
        tg.cancel_scope.cancel()


async def test_connection_is_given_up_when_nobody_answers(etcd_server: Member) -> None:
    async with connect(parse_endpoint(etcd_server.url), Credentials(), 0.0001) as connection:
        with pytest.raises(EtcdError, match="no answer in time"):
            await connection.grant(5)
