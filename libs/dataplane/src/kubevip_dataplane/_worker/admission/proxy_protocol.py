"""Encodes and decodes the PROXY protocol, by which a proxy passes the client's address to the next hop.

Version 1 is a line of text of at most 107 bytes, and version 2 is binary; see HAProxy's proxy-protocol.txt, sections
2.1 and 2.2. Worker processes read these headers from proxies in front of kubevip, and write them to backends. This
module does no I/O.
"""

from __future__ import annotations

import re
import socket
import struct
from typing import Literal, NamedTuple

_SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"
_HEAD = struct.Struct("!12sBBH")
_PORTS = struct.Struct("!HH")
# The byte with version 2 and the command.
_LOCAL = 0x20
_PROXY = 0x21
# The byte with the address family and the transport protocol.
_TCP4 = 0x11
_TCP6 = 0x21

#: The longest header that is read. It has room for the addresses of version 2 and some extensions.
MAX_BYTES = 1024
_MAX_LINE_BYTES = 107

_line = re.compile(
    rb"PROXY (?:UNKNOWN[^\r\n]*|TCP([46]) ([0-9A-Fa-f.:]+) ([0-9A-Fa-f.:]+) ([0-9]{1,5}) ([0-9]{1,5}))\r\n"
).match

#: How an IPv4 address begins that is written as IPv6 (RFC 4291 2.5.5.2).
_MAPPED = bytes(10) + b"\xff\xff"


class Origin(NamedTuple):
    """A received PROXY header. `source` and `target` are (address, port), or None if it names no client."""

    header: bytes
    source: tuple[str, int] | None = None
    target: tuple[str, int] | None = None

    def pass_on(self, version: Literal["v1", "v2"]) -> bytes:
        """Return the header for the next hop.

        If `version` is that of the received header, the header is forwarded unchanged, with all extensions. The result
        is empty if the header names no client.
        """
        if self.source is None or self.target is None:
            return b""
        is_same = self.header.startswith(_SIGNATURE) == (version == "v2")
        return self.header if is_same else encode_header(version, self.source, self.target)


def encode_header(version: Literal["v1", "v2"], source: tuple[str, int], target: tuple[str, int]) -> bytes:
    """Return the header of a connection from `source` to `target`, each an address and a port."""
    hosts = [_packed(host) for host, _ in (source, target)]
    source_port, target_port = (port for _, port in (source, target))
    if len(hosts[0]) != len(hosts[1]):
        hosts = [_MAPPED + host if len(host) == 4 else host for host in hosts]
    is_ipv4 = len(hosts[0]) == 4
    if version == "v1":
        written = " ".join(socket.inet_ntop(socket.AF_INET if is_ipv4 else socket.AF_INET6, host) for host in hosts)
        return f"PROXY TCP{4 if is_ipv4 else 6} {written} {source_port} {target_port}\r\n".encode()
    addresses = b"".join(hosts) + _PORTS.pack(source_port, target_port)
    return _HEAD.pack(_SIGNATURE, _PROXY, _TCP4 if is_ipv4 else _TCP6, len(addresses)) + addresses


def decode_header(data: bytes) -> Origin | None:
    """Read the header that `data` begins with; None while it is incomplete.

    :raises ValueError: when `data` begins with no header.
    """
    if data.startswith(_SIGNATURE[: len(data)]):
        return _decode_binary(data)
    line = _line(data, 0, _MAX_LINE_BYTES)
    if line is None:
        if b"\n" in data or len(data) >= _MAX_LINE_BYTES or not data.startswith(b"PROXY "[: len(data)]):
            raise ValueError("no PROXY header")
        return None
    if line[1] is None:
        return Origin(line[0])
    source = (line[2].decode(), int(line[4]))
    target = (line[3].decode(), int(line[5]))
    for host, port in (source, target):
        if (":" in host) != (line[1] == b"6") or not _packed(host) or port > 65535:
            raise ValueError("a PROXY header with an address of the other family, or a port above 65535")
    return Origin(line[0], source, target)


def _decode_binary(data: bytes) -> Origin | None:
    """Read a header of version 2, as `decode_header` does."""
    if len(data) < _HEAD.size:
        return None
    _, command, family, length = _HEAD.unpack_from(data)
    size = _HEAD.size + length
    if command not in (_LOCAL, _PROXY) or size > MAX_BYTES:
        raise ValueError("a PROXY header that is not understood")
    if len(data) < size:
        return None
    width = {_TCP4: 4, _TCP6: 16}.get(family)
    if command == _LOCAL or width is None:
        return Origin(data[:size])
    if length < 2 * width + _PORTS.size:
        raise ValueError("a PROXY header that is too short for its addresses")
    family = socket.AF_INET if width == 4 else socket.AF_INET6
    source, target, source_port, target_port = struct.unpack_from(f"!{width}s{width}sHH", data, _HEAD.size)
    return Origin(
        data[:size], (socket.inet_ntop(family, source), source_port), (socket.inet_ntop(family, target), target_port)
    )


def _packed(host: str) -> bytes:
    """Return the bytes of an address; four of an IPv4 address that is written as IPv6.

    :raises ValueError: when `host` is no address.
    """
    try:
        if ":" not in host:
            return socket.inet_pton(socket.AF_INET, host)
        packed = socket.inet_pton(socket.AF_INET6, host.partition("%")[0])
    except OSError as error:
        raise ValueError(f"no address: {host!r}") from error
    return packed.removeprefix(_MAPPED)
