"""Revokes the lease of a crashed control process, with a request that was encoded in advance.

The keeper runs this module, so it imports only the standard library and the keeper. The keeper sends the request only
after the addresses were removed, because revoking the lease lets another node take them.

gRPC runs on HTTP/2 (RFC 9113). A single call needs little of that protocol: this module sends prepared bytes, and reads
only the frame headers of the response.
"""

from __future__ import annotations

import json
import socket
import ssl
import time

from kubevip_keeper.tls import make_tls_context

TYPE_CHECKING = False  # avoids importing `typing`, to save memory
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

#: The name under which the keeper imports and calls `say`.
FUNCTION = "kubevip_election_etcd._will.goodbye:say"

#: The timeout of the whole cleanup action, which is below the keeper's limit, and the timeout per endpoint. If the
#: revocation fails, the lease expires after its TTL.
SECONDS = 2.5
ENDPOINT_SECONDS = 0.8

# Types and flags of frames, RFC 9113 section 6.
DATA = 0x0
HEADERS = 0x1
RST_STREAM = 0x3
SETTINGS = 0x4
GOAWAY = 0x7
END_STREAM = 0x1
ACK = 0x1
END_HEADERS = 0x4
_STREAM = 1

_MAX_FRAME_BYTES = 1 << 14  # section 4.2: the limit, unless a client raises it


def frame(kind: int, flags: int, stream: int, content: bytes = b"") -> bytes:
    """Encode an HTTP/2 frame."""
    return len(content).to_bytes(3, "big") + bytes((kind, flags)) + stream.to_bytes(4, "big") + content


def request(headers: bytes, message: bytes) -> bytes:
    """Return the frames of the first gRPC call on a connection.

    :param headers: the HPACK-encoded header block (RFC 7541).
    :param message: the request, encoded as protobuf.
    """
    prefixed = b"\0" + len(message).to_bytes(4, "big") + message  # gRPC prefix: not compressed, then the length
    return frame(HEADERS, END_HEADERS, _STREAM, headers) + frame(DATA, END_STREAM, _STREAM, prefixed)


def say(payload: bytes) -> Iterator[None]:
    """Revoke the lease, and return when etcd has responded.

    This generator connects and completes the TLS handshake, yields once, and then sends the request. `payload` is a
    JSON object. Its `endpoints` are tried in order, and each has `host`, `port`, `is_secure` and `request`
    (hexadecimal). Its `ca`, `certificate` and `key` are file paths, or null.

    :raises OSError: every endpoint failed. The error is that of the last endpoint.
    """
    action = json.loads(payload)
    deadline = time.monotonic() + SECONDS
    endpoints = iter(action["endpoints"])
    problem = OSError("there is no endpoint")
    has_yielded = False
    for endpoint in endpoints:
        try:
            with _Call(endpoint, action, min(deadline, time.monotonic() + ENDPOINT_SECONDS)) as call:
                if not has_yielded:
                    has_yielded = True
                    yield
                call.ask(bytes.fromhex(endpoint["request"]), min(deadline, time.monotonic() + ENDPOINT_SECONDS))
                return
        except OSError as error:
            problem = error
        if time.monotonic() >= deadline:
            break
    raise problem


class _Call:
    """A connection to one endpoint that speaks HTTP/2."""

    def __init__(self, endpoint: Mapping[str, str], action: Mapping[str, str], deadline: float) -> None:
        self._deadline = deadline
        self._data = b""
        address = (endpoint["host"], int(endpoint["port"]))
        self._connection = socket.create_connection(address, timeout=max(deadline - time.monotonic(), 0.01))
        try:
            self._connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if endpoint["is_secure"]:
                self._connection = _context(action).wrap_socket(self._connection, server_hostname=endpoint["host"])
            self._connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0))
            while self._next_frame()[:2] != (SETTINGS, 0):  # skip to the server's own settings, which have no flags
                pass
            self._connection.sendall(frame(SETTINGS, ACK, 0))
        except BaseException:
            self._connection.close()
            raise

    def __enter__(self) -> _Call:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()

    def ask(self, encoded: bytes, deadline: float) -> None:
        """Send an encoded request, and wait for the response.

        :raises OSError: etcd did not respond, or rejected the request.
        """
        self._deadline = deadline
        self._connection.sendall(encoded)
        while True:
            kind, flags, stream = self._next_frame()
            if kind == DATA and stream == _STREAM:
                return  # only a successful call has a message in its response
            if kind == HEADERS and flags & END_STREAM:
                raise OSError("etcd refused to revoke the lease, or it had ended")
            if kind in (RST_STREAM, GOAWAY):
                raise OSError("etcd closed the connection")

    def _next_frame(self) -> tuple[int, int, int]:
        """Return type, flags and stream of the next frame; discard its payload."""
        header = self._read(9)
        length = int.from_bytes(header[:3], "big")
        if length > _MAX_FRAME_BYTES:
            raise OSError("the server does not speak HTTP/2")
        self._read(length)
        return header[3], header[4], int.from_bytes(header[5:9], "big")

    def _read(self, count: int) -> bytes:
        while len(self._data) < count:
            left = self._deadline - time.monotonic()
            if left <= 0:
                raise TimeoutError("no answer in time")
            self._connection.settimeout(left)
            data = self._connection.recv(_MAX_FRAME_BYTES)
            if not data:
                raise OSError("the connection was closed")
            self._data += data
        found = self._data[:count]
        self._data = self._data[count:]
        return found


def _context(action: Mapping[str, str]) -> ssl.SSLContext:
    context = make_tls_context(ca_file=action["ca"])
    context.set_alpn_protocols(["h2"])
    if action["certificate"]:
        context.load_cert_chain(action["certificate"], action["key"], password="")  # never prompt for a passphrase
    return context
