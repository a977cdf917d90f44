"""A connection to one etcd endpoint, with a method for each request that the election needs.

grpclib supports only asyncio, so the calls need that event loop. They can be cancelled, and raise `EtcdError`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from itertools import groupby
from typing import Any

from anyio import create_task_group, fail_after
from anyio.lowlevel import checkpoint
from grpclib.client import Channel, StreamStreamMethod, UnaryUnaryMethod
from grpclib.config import Configuration

from kubevip_election_etcd._client import messages
from kubevip_election_etcd._client.credentials import Credentials
from kubevip_election_etcd._client.endpoint import Endpoint
from kubevip_election_etcd._client.errors import (
    AuthenticationOffError,
    CompactedError,
    EtcdError,
    LeaseNotFoundError,
    NoSpaceError,
    TokenError,
    translated,
)
from kubevip_election_etcd._client.values import Change, Delete, Deleted, Grant, KeyValue, Listing, Put, Write

#: The number of keys per range request. This keeps a response far below etcd's size limits.
_PAGE = 1000

#: etcd allows 128 operations in a transaction, and a conditional write counts as two.
MAX_WRITES = 64

#: Values of etcd's enums: mvccpb.Event.EventType.DELETE, Compare.CompareResult.EQUAL and Compare.CompareTarget.CREATE.
_DELETE = 1
_EQUAL = 0
_CREATE = 1

#: With this metadata, a streaming call fails as soon as its endpoint has no leader. Without it, the call would hang.
_HAS_LEADER = {"hasleader": "true"}


class Connection:
    """A client for one etcd endpoint. `token` is the user's auth token, or "" if etcd needs none."""

    def __init__(self, endpoint: Endpoint, channel: Channel, credentials: Credentials, timeout_seconds: float) -> None:
        """Wrap an open channel. `timeout_seconds` is the timeout of each request."""
        self.endpoint = endpoint
        self.token = ""
        self._channel = channel
        self._credentials = credentials
        self._timeout_seconds = timeout_seconds

    @property
    def has_user(self) -> bool:
        """Whether a user is configured, even if etcd does not ask for one yet."""
        return bool(self._credentials.username)

    async def authenticate(self) -> None:
        """Get a new token for all further requests, if a user is configured."""
        credentials = self._credentials
        if not credentials.username:
            return
        password = credentials.password()
        try:
            await self._log_in(password)
        except EtcdError:
            marked = credentials.password(with_mark=True)  # as `etcdctl user add <FILE` stores it
            if marked == password:
                raise
            await self._log_in(marked)

    async def _log_in(self, password: str) -> None:
        request = messages.AuthenticateRequest(name=self._credentials.username, password=password)
        try:
            # Without the previous token, because etcd 3.4 rejects even a login that carries an expired one.
            answer = await self._request_once("Auth/Authenticate", request, messages.AuthenticateResponse, {})
        except AuthenticationOffError:  # after `auth enable`, the first rejected request authenticates again
            self.token = ""
        else:
            self.token = answer.token

    async def grant(self, ttl_seconds: int) -> Grant:
        """Request a lease. etcd may grant a longer TTL than requested."""
        request = messages.LeaseGrantRequest(TTL=ttl_seconds)
        answer = await self._request("Lease/LeaseGrant", request, messages.LeaseGrantResponse)
        return Grant(lease=answer.ID, ttl_seconds=answer.TTL)

    async def revoke(self, lease: int) -> None:
        """Revoke a lease, which deletes its keys. An expired lease is not an error."""
        try:
            await self._request(
                "Lease/LeaseRevoke", messages.LeaseRevokeRequest(ID=lease), messages.LeaseRevokeResponse
            )
        except LeaseNotFoundError:
            pass

    @asynccontextmanager
    async def renewing(self, lease: int) -> AsyncGenerator[Callable[[], Awaitable[Grant]]]:
        """Yield a function that renews a lease each time it is called.

        The function raises `LeaseNotFoundError` if the lease has expired or was revoked. The block raises
        `TokenError` once the token with which it began is invalid, in etcd 3.5.28 and later.
        """
        request = messages.LeaseKeepAliveRequest(ID=lease)
        async with self._stream("Lease/LeaseKeepAlive", messages.LeaseKeepAliveResponse) as stream:

            async def renew() -> Grant:
                with fail_after(self._timeout_seconds):
                    await stream.send_message(request)
                    answer = await stream.recv_message()
                if answer is None:
                    raise EtcdError(f"{self.endpoint.url}: it no longer renews leases")
                if answer.TTL <= 0:
                    raise LeaseNotFoundError(f"{self.endpoint.url}: the lease {lease:x} has ended")
                return Grant(lease=lease, ttl_seconds=answer.TTL)

            yield renew

    async def list(self, prefix: bytes) -> Listing:
        """Return all keys that begin with `prefix`, using a linearizable read."""
        keys: list[KeyValue] = []
        start = prefix
        revision = 0
        while True:
            request = messages.RangeRequest(key=start, range_end=_end_of(prefix), limit=_PAGE, revision=revision)
            answer = await self._request("KV/Range", request, messages.RangeResponse)
            revision = revision or answer.header.revision  # read all pages at the same revision
            keys += map(_key_value, answer.kvs)
            if not answer.more or not answer.kvs:
                return Listing(keys=tuple(keys), revision=revision, cluster=answer.header.cluster_id)
            start = answer.kvs[-1].key + b"\0"

    @asynccontextmanager
    async def watching(self, prefix: bytes, revision: int) -> AsyncGenerator[Callable[[], Awaitable[Sequence[Change]]]]:
        """Yield a function that waits for the next changes of keys that begin with `prefix`, from `revision` on.

        Each call returns the changes of exactly one revision, although etcd sends many revisions in one response to a
        watch that is behind. The caller would otherwise miss short-lived keys, such as the one that says why a holder
        has left. The function raises `CompactedError` if etcd has compacted `revision`.
        """
        wanted = {"key": prefix, "range_end": _end_of(prefix), "start_revision": revision}
        received = deque[Sequence[Change]]()
        async with self._stream("Watch/Watch", messages.WatchResponse) as stream:
            with fail_after(self._timeout_seconds):
                await stream.send_message(messages.WatchRequest(create_request=wanted))

            async def next_changes() -> Sequence[Change]:
                if received:
                    await checkpoint()  # a long backlog must not delay the renewal of the lease
                while not received:
                    answer = await stream.recv_message()
                    if answer is None or answer.canceled:
                        raise self._why_ended(answer)
                    for _, events in groupby(answer.events, lambda event: event.kv.mod_revision):
                        received.append(tuple(map(_change, events)))
                return received.popleft()

            yield next_changes

    async def write(self, writes: Sequence[Write]) -> None:
        """Apply `writes` in one transaction. There may be up to `MAX_WRITES`, each for a different key.

        :raises LeaseNotFoundError: the lease of a key no longer exists; nothing was written.
        :raises NoSpaceError: etcd is full, and there is a put among the writes; it may have applied them nevertheless.
        :raises ExceptionGroup: of `EtcdError`, if an older, full etcd got separate deletions and some of them failed.
        """
        request = messages.TxnRequest(success=[_operation(write) for write in writes])
        try:
            await self._request("KV/Txn", request, messages.TxnResponse)
        except NoSpaceError:
            if any(isinstance(write, Put) for write in writes):
                raise
            await self._delete_unconditionally([write.key for write in writes])

    async def _delete_unconditionally(self, keys: Sequence[bytes]) -> None:
        """Delete each key separately, because a full etcd before 3.4.20 or 3.5.7 refuses every transaction.

        A holder that has withdrawn its addresses must delete its key, or no node would serve them. The condition of a
        `Delete` protects a key that was written again. This node writes its own keys again only after this call, and
        after the alarm has ended. A request would have to be delayed until then to delete the new key, which could
        cause split brain until this node sees the deletion.
        """
        async with create_task_group() as tg:  # concurrent requests share etcd's writes to its disk
            for key in keys:
                request = messages.DeleteRangeRequest(key=key)
                tg.start_soon(self._request, "KV/DeleteRange", request, messages.DeleteRangeResponse)

    async def check_space(self, key: bytes) -> None:
        """Ask whether etcd would accept a put of `key`, without changing anything.

        A transaction without a condition never takes its failure branch, but etcd counts that branch against its quota.

        :raises NoSpaceError: etcd is full.
        """
        request = messages.TxnRequest(failure=[_operation(Put(key=key, value=b"", lease=0))])
        await self._request("KV/Txn", request, messages.TxnResponse)

    async def _request(self, method: str, request: Any, answer_type: Any) -> Any:
        """Send one request and return the response. If etcd rejects the auth token, log in again and retry once."""
        try:
            return await self._request_once(method, request, answer_type, self._metadata())
        except TokenError:
            await self.authenticate()
            return await self._request_once(method, request, answer_type, self._metadata())

    async def _request_once(self, method: str, request: Any, answer_type: Any, metadata: Mapping[str, str]) -> Any:
        call: UnaryUnaryMethod[Any, Any] = UnaryUnaryMethod(self._channel, _path(method), object, answer_type)
        with translated(self.endpoint.url), fail_after(self._timeout_seconds):
            async with call.open(metadata=metadata) as stream:
                await stream.send_message(request, end=True)
                answer = await stream.recv_message()
        if answer is None:
            raise EtcdError(f"{self.endpoint.url}: it does not answer {method}")
        return answer

    @asynccontextmanager
    async def _stream(self, method: str, answer_type: Any) -> AsyncGenerator[Any]:
        """Open a bidirectional stream, and translate grpclib's errors into `EtcdError`.

        The translation wraps the whole call, because grpclib learns why the server aborted a call only when the call's
        context exits.
        """
        call: StreamStreamMethod[Any, Any] = StreamStreamMethod(self._channel, _path(method), object, answer_type)
        with translated(self.endpoint.url):
            async with call.open(metadata=self._metadata() | _HAS_LEADER) as stream:
                with fail_after(self._timeout_seconds):
                    await stream.send_request()
                yield stream
                await stream.cancel()

    def _metadata(self) -> dict[str, str]:
        return {"token": self.token} if self.token else {}

    def _why_ended(self, answer: Any) -> EtcdError:
        """Return the error for a watch that etcd has ended. `answer` is its last response, or None."""
        if answer is not None and answer.compact_revision:
            return CompactedError(f"{self.endpoint.url}: revisions below {answer.compact_revision} were compacted")
        why = answer.cancel_reason if answer is not None else ""
        return EtcdError(f"{self.endpoint.url}: it ended the watch" + (f": {why}" if why else ""))


@asynccontextmanager
async def connect(endpoint: Endpoint, credentials: Credentials, timeout_seconds: float) -> AsyncGenerator[Connection]:
    """Open a connection for the `async with` block. Requests still pending at its end get no response.

    :param timeout_seconds: the timeout of each request, which for the first request includes connecting. It is also the
        interval of keepalive pings.
    :raises EtcdError: the credentials are unusable, or etcd rejects them.
    """
    # HTTP/2 pings detect a frozen endpoint. etcd disconnects a client that pings three times before etcd has sent
    # anything else, so pings must not be more frequent than lease renewals.
    pings = Configuration(
        _keepalive_time=timeout_seconds,
        _keepalive_timeout=timeout_seconds,
        _keepalive_permit_without_calls=True,
        _http2_max_pings_without_data=0,
        _http2_min_sent_ping_interval_without_data=timeout_seconds / 2,
    )
    context = credentials.context() if endpoint.is_secure else None
    async with Channel(endpoint.host, endpoint.port, ssl=context, config=pings) as channel:
        connection = Connection(endpoint, channel, credentials, timeout_seconds)
        await connection.authenticate()
        yield connection


def _path(method: str) -> str:
    return f"/etcdserverpb.{method}"


def _end_of(prefix: bytes) -> bytes:
    """Return the range end that selects all keys with `prefix`. Its last byte must be below 255."""
    return prefix[:-1] + bytes((prefix[-1] + 1,))


def _key_value(found: Any) -> KeyValue:
    return KeyValue(key=found.key, value=found.value, created=found.create_revision, lease=found.lease)


def _change(event: Any) -> Change:
    return Deleted(key=event.kv.key) if event.type == _DELETE else _key_value(event.kv)


def _operation(write: Write) -> dict[str, Any]:
    """Encode a write as one operation of a transaction. A deletion becomes a nested, conditional transaction."""
    match write:
        case Put(key=key, value=value, lease=lease):
            return {"request_put": {"key": key, "value": value, "lease": lease}}
        case Delete(key=key, created=created):
            is_same = {"result": _EQUAL, "target": _CREATE, "key": key, "create_revision": created}
            return {"request_txn": {"compare": [is_same], "success": [{"request_delete_range": {"key": key}}]}}
