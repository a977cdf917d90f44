"""The PROXY protocol: how one proxy passes a client's address to the next."""

from __future__ import annotations

import pytest
from tests.support.samples.proxy_protocol import TARGET, V4, V6

from kubevip_dataplane._worker.admission.proxy_protocol import Origin, decode_header, encode_header


@pytest.mark.parametrize(
    ("source", "target", "line"),
    [
        (V4, TARGET, b"PROXY TCP4 192.0.2.7 192.0.2.1 40000 443\r\n"),
        (("::ffff:192.0.2.7", 40000), TARGET, b"PROXY TCP4 192.0.2.7 192.0.2.1 40000 443\r\n"),
        (V6, ("2001:db8::1", 443), b"PROXY TCP6 2001:db8::7 2001:db8::1 40000 443\r\n"),
        (V6, TARGET, b"PROXY TCP6 2001:db8::7 ::ffff:192.0.2.1 40000 443\r\n"),
    ],
)
def test_header_is_read_as_it_was_written(source: tuple[str, int], target: tuple[str, int], line: bytes) -> None:
    assert encode_header("v1", source, target) == line
    host = source[0].removeprefix("::ffff:")
    for header in (line, encode_header("v2", source, target)):
        origin = decode_header(header + b"GET /")
        assert (origin.header, origin.source) == (header, (host, source[1]))
        assert (origin.pass_on("v1"), origin.pass_on("v2")) == (line, encode_header("v2", source, target))
        assert [decode_header(header[:size]) for size in range(1, len(header))] == [None] * (len(header) - 1)


@pytest.mark.parametrize(
    "header",
    [
        b"PROXY UNKNOWN\r\n",
        b"PROXY UNKNOWN x y\r\n",
        b"PROXY UNKNOWN".ljust(105) + b"\r\n",
        b"\r\n\r\n\0\r\nQUIT\n\x20\x00\x00\x03abc",
    ],
)
def test_header_without_an_address_is_skipped(header: bytes) -> None:
    assert decode_header(header + b"x") == Origin(header)


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\n",
        b"PROXY TCP4 192.0.2.7 192.0.2.1 40000 443\n",
        b"PROXY TCP4 2001:db8::7 192.0.2.1 40000 443\r\n",
        b"PROXY TCP6 192.0.2.7 192.0.2.1 40000 443\r\n",
        b"PROXY TCP4 300.0.2.7 192.0.2.1 40000 443\r\n",
        b"PROXY TCP4 192.0.2.7 192.0.2.1 70000 443\r\n",
        b"PROXY TCP4 192.0.2.7 1.2 40000 443\r\n",
        b"PROXY " + b"x" * 110,
        b"PROXY UNKNOWN".ljust(106) + b"\r\n",
        b"\r\n\r\n\0\r\nQUIT\n\x31\x11\x00\x0c" + bytes(12),
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\x00\x04" + bytes(4),
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\xff\xff",
    ],
)
def test_header_that_is_not_right_is_refused(data: bytes) -> None:
    with pytest.raises(ValueError, match=r"PROXY header|no address"):
        decode_header(data)
