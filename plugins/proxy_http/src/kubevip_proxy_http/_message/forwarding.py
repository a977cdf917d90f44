"""Builds the header sections of forwarded requests and responses, and adds the headers of this proxy.

Each client connection has one `Forwarding`, which turns its requests into the bytes for a backend. `head_of` does the
same for a backend's response, and `answer` builds the proxy's own responses. A *head* is the first line of a message
together with its headers, and `Fields` are parsed headers.
"""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import TYPE_CHECKING

from kubevip_proxy_http._message.fields import Fields, find_scheme, without_claims

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_proxy_http._message.fields import FieldEdits
    from kubevip_proxy_http._message.grammar import Refused
    from kubevip_proxy_http._message.messages import Response

_request_id = re.compile(rb"(?i)\r\nX-Request-Id:[ \t]*([!-~]{0,200})[^\r\n]*")
_with_port = re.compile(rb"\[(.*)\](?::[0-9]+)?|([0-9.]+):[0-9]+").fullmatch
_scheme_of_url = re.compile(rb"(?i)[^ ]+ (https?://)").match
_host = re.compile(rb"(?i)\r\nHost:[ \t]*([^\r\n \t]*)").search
_before_path = re.compile(rb"(?i)[^ ]+ (?:https?://[^/ ]*)?(?=/)").match
_transfer_encoding = re.compile(rb"(?i)\r\nTransfer-Encoding:[^\r\n]*")

#: The parameters of the header `Forwarded` (RFC 7239 5).
_find_proto = re.compile(rb'(?i)\bproto="?(https?)\b').search
_has_host = re.compile(rb"(?i)\bhost=").search
_quoted_host = re.compile(rb'(?i)\bhost="[^"]*"')

_NO_FIELDS = Fields()

_PHRASES = {it.value: it.phrase for it in HTTPStatus}


class Forwarding:
    """Adds the headers that tell backends the client's address, host and scheme.

    Such headers in the request are kept only if it comes from a trusted proxy. Otherwise they are replaced or removed,
    because any client can forge them.

    :param host: the client's address.
    :param trusts: returns whether an address is that of a trusted proxy; None: no proxy is trusted.
    :param has_ids: requests get an `X-Request-Id`, so their own ids are left out here.
    """

    __slots__ = (
        "_address",
        "_fields",
        "_first_hop",
        "_has_ids",
        "_is_trusted",
        "_scheme",
        "_trusts",
        "host",
        "request_id",
        "source",
    )

    def __init__(
        self, host: str, scheme: bytes, trusts: Callable[[str], bool] | None = None, has_ids: bool = False
    ) -> None:
        self._address = host
        self._scheme = scheme
        self._first_hop = _split_first_hop(host, scheme)
        self._fields = _NO_FIELDS  # of the last request
        self.host = b""
        """The host that the last request is for."""
        self.source = host
        """The original client of the last request. It differs from the peer's address if the peer is a trusted
        proxy."""
        self.request_id = b""
        """The id of the last request; empty: it has none."""
        self.configure(trusts, has_ids)

    def configure(self, trusts: Callable[[str], bool] | None, has_ids: bool) -> None:
        """Forward the next request by these settings; see the class."""
        self._trusts = trusts
        self._has_ids = has_ids
        self._is_trusted = trusts is not None and trusts(self._address)

    def set_fields(self, fields: Fields, host: bytes) -> None:
        """Begin a request that has `fields` and is for `host`."""
        self._fields = fields
        self.host = host
        self.source = self._client_of(fields) if self._is_trusted else self._address
        self.request_id = b""

    def pass_on(self, method: bytes, target: bytes, body: bytes, edits: FieldEdits | None = None) -> bytes:
        """Return the request as a backend gets it, with the received part of its body.

        :param edits: applied last, so they can also replace the fields that are added here.
        """
        fields = self._fields
        host = self.host
        lines = _request_id.sub(b"", fields.text) if self._has_ids else fields.text
        if fields.has_claims and not self._is_trusted:
            lines = without_claims(lines)
        if fields.host is None:  # HTTP/1.0 needs no Host, but the request is forwarded as HTTP/1.1
            lines = b"\r\nHost: " + host + lines

        configured_scheme = b"" if edits is None else edits.scheme
        if self._is_trusted:
            lines += self._continue_hops(fields, configured_scheme or _stated_scheme(fields))
        elif configured_scheme:
            lines += host.join(_split_first_hop(self._address, configured_scheme))
        else:
            lines += host.join(self._first_hop)

        if edits is not None:
            lines = edits.apply(lines, self.source)
            if edits.ends_connection and not upgrade_of(fields) and not fields.has_connection_auth:
                lines += b"\r\nConnection: close"
        if fields.upgrade or fields.takes_trailers:
            lines += _connection_fields(fields)
        if self._has_ids:
            lines += b"\r\nX-Request-Id: " + self.request_id
        return b"".join((method, b" ", target, b" HTTP/1.1", lines, b"\r\n\r\n", body))

    def _continue_hops(self, fields: Fields, stated_scheme: bytes) -> bytes:
        """Return the forwarding headers for the request of a trusted proxy, without contradicting that proxy.

        `Forwarded` and `X-Forwarded-*` state the same facts, and a backend may read either kind.
        """
        address = self._address.encode()
        scheme = stated_scheme or self._scheme
        own_host = b"" if fields.forwarded_host or _has_host(fields.forwarded) else self.host

        lines = b""
        if fields.forwarded_for:
            lines += b"\r\nX-Forwarded-For: %b, %b" % (fields.forwarded_for, address)
        elif not fields.forwarded or self._trusts_everybody():
            # The addresses in `Forwarded` are not copied, because many proxies pass on a client's forgery.
            lines += b"\r\nX-Forwarded-For: " + address
        if fields.forwarded_host or own_host:
            lines += b"\r\nX-Forwarded-Host: " + (fields.forwarded_host or own_host)
        lines += b"\r\nX-Forwarded-Proto: " + (fields.forwarded_proto or scheme)
        if fields.forwarded_port:
            lines += b"\r\nX-Forwarded-Port: " + fields.forwarded_port

        has_hops = fields.forwarded_for or fields.forwarded_host or fields.forwarded_port or fields.forwarded_proto
        if has_hops and not fields.forwarded:
            return lines  # many backends would prefer a `Forwarded` of ours to all that the proxy has said
        node = _node_of(self._address)
        own_hop = b"for=%b%b;proto=%b" % (node, b';host="%b"' % own_host if own_host else b"", scheme)
        if fields.forwarded:
            return lines + b"\r\nForwarded: %b, %b" % (fields.forwarded, own_hop)
        return lines + b"\r\nForwarded: " + own_hop

    def _trusts_everybody(self) -> bool:
        """Return whether a /0 network is trusted, so that the peer may be a client that wants to hide its address."""
        assert self._trusts is not None
        return self._trusts("0.0.0.0" if "." in self._address else "::")

    def forget_request(self) -> None:
        """Forget the source and the id of the last request: the next one could not be read."""
        self.source = self._address
        self.request_id = b""

    def set_id(self, new_id: bytes) -> None:
        """Keep the id that a trusted proxy has given the request; otherwise use `new_id`."""
        self.request_id = self._id_of(self._fields) or new_id

    def restore_url(self, head: bytes, message: bytes) -> bytes:
        """Return the forwarded `message` with a whole URL as its target, if the client wrote one in its `head`."""
        scheme = _scheme_of_url(head)
        if scheme is None:
            return message
        # A backend prefers the URL to the header, so the URL follows an edit of that header.
        host = _host(message, 0, message.index(b"\r\n\r\n"))
        origin = scheme[1] + (self.host if host is None else host[1])
        return message.replace(b" ", b" " + origin, 1)

    @property
    def is_encrypted(self) -> bool:
        """Whether the client sent the request by HTTPS, to this proxy or to a trusted one before it."""
        fields = self._fields
        if self._scheme == b"https":
            return True
        if not self._is_trusted:
            return False
        return fields.forwarded_proto.lower().startswith(b"https") or b"proto=https" in fields.forwarded.lower()

    def _client_of(self, fields: Fields) -> str:
        """Return the original client of a trusted proxy's request: the last hop that is not a trusted proxy."""
        assert self._trusts is not None
        address = self._address
        for hop in reversed(fields.forwarded_for.split(b",")):
            hop = hop.strip()
            if not hop:
                continue
            found = _with_port(hop)
            if found is not None:
                hop = found[1] or found[2] or hop
            address = hop.decode("latin-1")
            if not self._trusts(address):
                break
        return address

    def _id_of(self, fields: Fields) -> bytes:
        """Return the id that a request brings; empty when it has none, or comes from no trusted proxy."""
        found = _request_id.search(fields.text) if self._is_trusted else None
        return found[1] if found is not None else b""


def _split_first_hop(address: str, scheme: bytes) -> tuple[bytes, bytes, bytes]:
    """Return the headers that describe a client that is no trusted proxy. The request's host goes between the parts."""
    return (
        b"\r\nX-Forwarded-For: %b\r\nX-Forwarded-Host: " % address.encode(),
        b'\r\nX-Forwarded-Proto: %b\r\nForwarded: for=%b;host="' % (scheme, _node_of(address)),
        b'";proto=' + scheme,
    )


def _node_of(address: str) -> bytes:
    """Return an address in the syntax of `Forwarded` (RFC 7239 6)."""
    return b'"[%b]"' % address.encode() if ":" in address else address.encode()


def _stated_scheme(fields: Fields) -> bytes:
    """Return the client's scheme as an earlier proxy states it; empty if it states none."""
    if fields.forwarded_proto:
        return b"https" if fields.forwarded_proto.lower().startswith((b"https", b"wss")) else b"http"
    found = _find_proto(_quoted_host.sub(b"", fields.forwarded))  # the client chooses the host
    return find_scheme(fields.text) if found is None else found[1].lower()


def with_path(message: bytes, path: bytes) -> bytes:
    """Return a request whose own path has `path` before it; "*" stays as it is."""
    start = _before_path(message)
    return message if start is None else b"".join((start[0], path, message[start.end() :]))


def upgrade_of(fields: Fields) -> bytes:
    """Return the protocol that a request asks to change to, if that is allowed.

    An upgrade to HTTP/2 without TLS ("h2c") is not allowed, because its requests would bypass the proxy's checks.
    """
    return b"" if b"h2c" in fields.upgrade.lower() else fields.upgrade


def _connection_fields(fields: Fields) -> bytes:
    """Return the hop-by-hop headers that a backend has to see: an upgrade, or the support of trailers."""
    upgrade = upgrade_of(fields)
    if upgrade:
        return b"\r\nConnection: Upgrade\r\nUpgrade: " + upgrade
    return b"\r\nConnection: TE\r\nTE: trailers" if fields.takes_trailers else b""


def head_of(
    response: Response, edits: FieldEdits | None, *, is_last: bool, is_for_1_0: bool = False, extra: bytes = b""
) -> bytes:
    """Return the head of a response as the client gets it.

    :param is_last: the connection ends with the response.
    :param is_for_1_0: the client speaks HTTP/1.0, which has no chunks and ends connections by default.
    :param extra: further field lines, each with the CRLF before it.
    """
    text = response.text
    if edits is not None:
        text = edits.apply(text)
    if is_for_1_0 and response.is_chunked:
        text = _transfer_encoding.sub(b"", text)
    if is_last:
        extra += b"\r\nConnection: close"
    elif response.status == 101:
        extra += b"\r\nConnection: Upgrade\r\nUpgrade: " + response.upgrade
    elif is_for_1_0:
        extra += b"\r\nConnection: keep-alive"
    return text + extra + b"\r\n\r\n"


def answer(
    refusal: Refused, edits: FieldEdits | None, *, is_last: bool, page: tuple[bytes, bytes] | None = None
) -> tuple[bytes, bytes]:
    """Return the head and the body of the response for `refusal`; `is_last`: the connection ends with it.

    :param page: the type and the body for that status, unless `refusal` has its own.
    """
    status = f"{refusal.status} {_PHRASES.get(refusal.status, '')}".encode()
    kind, body = refusal.page or page or (b"text/plain; charset=utf-8", b"%b: %b\n" % (status, refusal.reason.encode()))
    lines = b"" if refusal.status in (204, 304) else b"\r\nContent-Type: %b\r\nContent-Length: %d" % (kind, len(body))
    lines += b"\r\nLocation: " + refusal.location if refusal.location else b"\r\nCache-Control: no-store"
    if edits is not None:
        lines = edits.apply(lines)
    return b"HTTP/1.1 " + status + lines + (b"\r\nConnection: close\r\n\r\n" if is_last else b"\r\n\r\n"), body
