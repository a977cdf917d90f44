"""Releases the Leases of a holder that has died. The keeper runs this as a cleanup action.

The module imports only the standard library and the keeper. The keeper sends the requests only after it has removed the
virtual IPs, because another node takes them as soon as the Lease is released. Each request is a JSON Patch (RFC 6902)
that first tests the holder and `leaseTransitions`, so even a late request cannot release another holder's Lease.
Without permission to patch, the action reads the Lease, applies the patch itself, and updates that version.
"""

from __future__ import annotations

import json
import os
import socket
import ssl
import time

from kubevip_keeper.memory import open_memory
from kubevip_keeper.secret_files import read_secret
from kubevip_keeper.tls import make_tls_context

TYPE_CHECKING = False  # avoids importing `typing`, to save memory
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from typing import Any

#: The name under which the keeper imports and calls `say`.
FUNCTION = "kubevip_election_k8s._election.goodbye:say"
#: The position among the keeper's cleanup actions. Actions below 100 clean up this node, and must run earlier.
ORDER = 120

#: The time limit of the whole action, which is less than the keeper allows. A Lease that was not released expires.
SECONDS = 2.5

#: The HTTP statuses which mean that the Lease was released, or is no longer ours.
_SETTLED = (200, 404, 409, 422)

_MAX_RESPONSE_BYTES = 64 * 1024


def patch(identity: str, transitions: int) -> bytes:
    """Return the JSON Patch that releases a Lease if it still has the holder `identity` and these `transitions`."""
    steps = [
        {"op": "test", "path": "/spec/holderIdentity", "value": identity},
        {"op": "test", "path": "/spec/leaseTransitions", "value": transitions},
        {"op": "replace", "path": "/spec/holderIdentity", "value": ""},
        {"op": "replace", "path": "/spec/leaseDurationSeconds", "value": 1},
    ]
    return json.dumps(steps, separators=(",", ":")).encode()


def make(access: Mapping[str, object], patches: Sequence[tuple[str, bytes]], *, may_patch: bool = True) -> bytes:
    """Return the payload of the cleanup action, which `say` reads.

    :param access: `host`, `port`, `prefix` (of paths), `name` (the TLS server name; without it the request is plain
        HTTP), `ca`, `certificate` and `key` (PEM), `token_file` or `authorization` (the header's value), `headers`
        (pairs, for impersonation), `is_unverified`. Only `host` and `port` are required.
    :param patches: the path of each Lease, and its patch.
    """
    listed = [[path, body.decode()] for path, body in patches]
    return json.dumps({"access": access, "patches": listed, "may_patch": may_patch}).encode()


def say(payload: bytes) -> Iterator[None]:
    """Release every Lease; return when the server has answered.

    Connects and runs the TLS handshake before it yields; sends the requests after that.

    :raises OSError: when a Lease was not released and may still name this node as its holder.
    """
    action = json.loads(payload)
    access = action["access"]
    deadline = time.monotonic() + SECONDS
    with _connect(access) as connection:
        yield
        responses = _ResponseReader(connection, deadline)
        refused: list[str] = []
        for path, body in action["patches"]:
            if action.get("may_patch", True):
                connection.sendall(_request(access, "PATCH", path, body.encode()))
                status = responses.next_status()
            else:
                status = _update(connection, responses, access, path, json.loads(body))
            if status not in _SETTLED:
                refused.append(f"{path}: {status}")
        if refused:
            raise OSError(f"{len(refused)} Leases were not released, such as {refused[0]}")


def _update(
    connection: socket.socket, responses: _ResponseReader, access: Mapping[str, Any], path: str, steps: Any
) -> int:
    """Carry out the steps of a patch by GET and PUT; return the status that the patch would have got."""
    connection.sendall(_request(access, "GET", path, b""))
    status = responses.next_status()
    if status != 200:
        return status
    try:
        lease = json.loads(responses.body)
        for step in steps:
            key = step["path"].removeprefix("/spec/")
            if step["op"] == "test" and lease["spec"].get(key) != step["value"]:
                return 422
            lease["spec"][key] = step["value"]
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise OSError(f"{path}: the response is not a Lease") from error
    connection.sendall(_request(access, "PUT", path, json.dumps(lease).encode()))
    return responses.next_status()


def _connect(access: Mapping[str, str]) -> socket.socket:
    plain = socket.create_connection((access["host"], int(access["port"])), timeout=SECONDS)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    name = access.get("name")
    if not name:
        return plain
    try:
        return _context(access).wrap_socket(plain, server_hostname=name)
    except BaseException:
        plain.close()
        raise


def _context(access: Mapping[str, str]) -> ssl.SSLContext:
    context = make_tls_context(ca_text=access.get("ca"), verify=not access.get("is_unverified"))
    if access.get("certificate"):
        with _MemoryFile(access["certificate"]) as certificate, _MemoryFile(access["key"]) as key:
            context.load_cert_chain(certificate, key, password="")  # never prompt for a passphrase
    return context


class _MemoryFile:
    """A file in memory with a path under /proc, because `ssl` reads certificates only from files."""

    def __init__(self, text: str) -> None:
        self._fd = open_memory()
        os.write(self._fd, text.encode())

    def __enter__(self) -> str:
        return f"/proc/self/fd/{self._fd}"

    def __exit__(self, *_: object) -> None:
        os.close(self._fd)


def _request(access: Mapping[str, Any], method: str, path: str, body: bytes) -> bytes:
    host = f"[{access['host']}]" if ":" in access["host"] else access["host"]
    lines = [
        f"{method} {access.get('prefix', '')}{path} HTTP/1.1",
        f"Host: {host}:{access['port']}",
        "Accept: application/json",
        f"Content-Type: application/{'json-patch+json' if method == 'PATCH' else 'json'}",
        f"Content-Length: {len(body)}",
        *(f"{name}: {value}" for name, value in access.get("headers", ())),
    ]
    if access.get("token_file"):  # read now: it is renewed every hour
        token = read_secret(access["token_file"], all_lines=True).decode("ascii")
        lines.append(f"Authorization: Bearer {token}")
    elif access.get("authorization"):
        lines.append(f"Authorization: {access['authorization']}")
    return "\r\n".join([*lines, "", ""]).encode() + body


def _join_chunks(data: bytes) -> bytes:
    """Decode a complete chunked body (RFC 9112 7.1), up to the first malformed chunk."""
    body = b""
    while True:
        line, _, data = data.partition(b"\r\n")
        try:
            size = int(line, 16)
        except ValueError:
            return body
        body = body + data[:size]
        data = data[size + 2 :]


class _ResponseReader:
    """Reads the HTTP responses on one connection in order. `body` is the body of the last response."""

    def __init__(self, connection: socket.socket, deadline: float) -> None:
        self._connection = connection
        self._deadline = deadline
        self._data = b""
        self.body = b""

    def next_status(self) -> int:
        """Read one answer to its end, and return its status.

        :raises OSError: when the answer is late, or is no HTTP.
        """
        while b"\r\n\r\n" not in self._data:
            self._read()
        header_block, _, self._data = self._data.partition(b"\r\n\r\n")
        status_line, *header_lines = header_block.decode("latin-1").split("\r\n")
        words = status_line.split(" ", 2)
        if len(words) < 2 or not words[0].startswith("HTTP/1.") or not words[1].isdecimal():
            raise OSError("the server does not speak HTTP")
        headers = {
            name.strip().lower(): value.strip() for name, _, value in (field.partition(":") for field in header_lines)
        }
        if "chunked" in headers.get("transfer-encoding", "").lower():
            while not self._data.endswith(b"0\r\n\r\n"):  # one answer at a time: nothing follows it
                self._read()
            self.body = _join_chunks(self._data)
            self._data = b""
            return int(words[1])
        length = headers.get("content-length", "0")
        if not length.isdecimal():
            raise OSError("the server does not speak HTTP")
        while len(self._data) < int(length):
            self._read()
        self.body = self._data[: int(length)]
        self._data = self._data[int(length) :]
        return int(words[1])

    def _read(self) -> None:
        left = self._deadline - time.monotonic()
        if left <= 0:
            raise OSError("no answer in time")
        self._connection.settimeout(left)
        data = self._connection.recv(16 * 1024)
        self._data += data
        if not data:
            raise OSError("the connection was closed")
        if len(self._data) > _MAX_RESPONSE_BYTES:
            raise OSError("the answer is too long")
