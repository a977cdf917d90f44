"""The heads of forwarded requests and responses: their own fields, and those of this connection and this proxy."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_proxy_http._message.fields import Fields
    from kubevip_proxy_http._message.heads import Request, Response

_request_id = re.compile(rb"(?i)\r\nX-Request-Id:[ \t]*([!-~]{0,200})[^\r\n]*")
_transfer_encoding = re.compile(rb"(?i)\r\nTransfer-Encoding:[^\r\n]*")


class Forwarding:
    """Says to backends which client a request is from, and how it came.

    The request's own account of that is believed only when it comes from a proxy that is trusted; else it is replaced,
    because anybody can write it.

    :param host: the client's address.
    :param trusts: says of an address whether what comes from there is believed; None: nobody is.
    :param has_ids: requests get an `X-Request-Id`, so those that they bring are left out here.
    """

    __slots__ = (
        "_address",
        "_fields",
        "_has_ids",
        "_is_trusted",
        "_node",
        "_passed",
        "_scheme",
        "_trusts",
        "request_id",
        "source",
    )

    def __init__(
        self, host: str, scheme: str, *, trusts: Callable[[str], bool] | None = None, has_ids: bool = False
    ) -> None:
        self._address, self._scheme, self._has_ids = host.encode(), scheme.encode(), has_ids
        self._trusts = trusts
        self._is_trusted = trusts is not None and trusts(host)
        self._node = b'"[%b]"' % self._address if ":" in host else self._address  # RFC 7239 6
        self._fields: Fields | None = None
        self._passed = b""  # the forwarded form of `_fields`: most clients send the same ones again and again
        self.source = host
        """Where the last request came from, which is not `host` if that is a proxy that is trusted."""
        self.request_id = b""
        """The id of the last request; empty: it has none."""

    def pass_on(self, request: Request, body: bytes, new_id: bytes = b"") -> bytes:
        """Return `request` as a backend gets it, with what there is of its body.

        :param new_id: the id that it gets if it brings none that is believed.
        """
        fields = request.fields
        if fields is not self._fields:
            self._fields, self._passed = fields, b" HTTP/1.1" + self._fields_of(fields)
            self.source = self._client_of(fields)
        if self._has_ids:
            self.request_id = self._id_of(fields) or new_id
            body = b"\r\nX-Request-Id: " + self.request_id + b"\r\n\r\n" + body
        return b"".join((request.method, b" ", request.target, self._passed, body))

    def _fields_of(self, fields: Fields) -> bytes:
        """Return the field lines of a request, each with the CRLF before it; their end, too, if no id follows."""
        name = fields.host or b""
        came_for, host, scheme, forwarded = self._address, name, self._scheme, b""
        if self._is_trusted:
            if fields.forwarded_for:
                came_for = fields.forwarded_for + b", " + self._address
            host, scheme = fields.forwarded_host or host, fields.forwarded_proto or scheme
            forwarded = fields.forwarded + b", " if fields.forwarded else b""
        return b"".join(
            (
                _request_id.sub(b"", fields.text) if self._has_ids else fields.text,
                b"\r\nX-Forwarded-For: ",
                came_for,
                b"\r\nX-Forwarded-Host: ",
                host,
                b"\r\nX-Forwarded-Proto: ",
                scheme,
                b"\r\nForwarded: ",
                forwarded,
                b"for=",
                self._node,
                b';host="',
                name,
                b'";proto=',
                self._scheme,
                _connection_fields(fields),
                b"" if self._has_ids else b"\r\n\r\n",
            )
        )

    def _client_of(self, fields: Fields) -> str:
        """Return the address that a request comes from: the last one on its way that is no trusted proxy."""
        address = self._address.decode()
        if self._is_trusted and self._trusts is not None:
            for before in reversed(fields.forwarded_for.split(b",")):
                if not before.strip():
                    break
                address = before.strip().decode("ascii", "replace")
                try:
                    if not self._trusts(address):
                        break
                except OSError:
                    break  # "unknown", or an address with a port
        return address

    def _id_of(self, fields: Fields) -> bytes:
        """Return the id that a request brings; empty when it has none, or is not believed."""
        found = _request_id.search(fields.text) if self._is_trusted else None
        return found[1] if found is not None else b""


def upgrade_of(fields: Fields) -> bytes:
    """Return the protocol that a request asks for, if it may have it.

    HTTP/2 without TLS ("h2c") is none: requests in it would pass unseen.
    """
    return b"" if b"h2c" in fields.upgrade.lower() else fields.upgrade


def _connection_fields(fields: Fields) -> bytes:
    if not fields.connection:
        return b""
    if upgrade := upgrade_of(fields):
        return b"\r\nConnection: Upgrade\r\nUpgrade: " + upgrade
    return b"\r\nConnection: TE\r\nTE: trailers" if fields.takes_trailers else b""


def head_of(response: Response, *, is_last: bool, is_for_1_0: bool = False, extra: bytes = b"") -> bytes:
    """Return the head of a response as the client gets it.

    :param is_last: the connection ends with the response.
    :param is_for_1_0: the client speaks HTTP/1.0, which has no chunks and ends connections unless told otherwise.
    :param extra: further field lines, each with the CRLF before it.
    """
    line, text = response.line, response.fields.text
    if response.is_1_0:
        line = b"HTTP/1.1" + line[8:]
    if is_for_1_0 and response.fields.is_chunked:
        text = _transfer_encoding.sub(b"", text)
    if is_last:
        extra += b"\r\nConnection: close"
    elif response.status == 101:
        extra += b"\r\nConnection: Upgrade\r\nUpgrade: " + response.fields.upgrade
    elif is_for_1_0:
        extra += b"\r\nConnection: keep-alive"
    return line + text + extra + b"\r\n\r\n"
