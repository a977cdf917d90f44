"""The first bytes of a client: a PROXY header as `HeaderReader` reads it, or a TLS ClientHello."""

from contextlib import suppress
from ipaddress import ip_address

from tests.fuzz.cases import Case, collect_bytes, make_seed
from tests.support.samples.client_hello import hello_for
from tests.support.samples.proxy_protocol import TARGET, V4, V6

from kubevip_dataplane._tcp import routed
from kubevip_dataplane._worker.admission import proxy_protocol
from kubevip_dataplane._worker.admission.proxy_protocol import Origin, decode_header, encode_header

PARSERS = (proxy_protocol, routed)
WORDS = [b"\r\n", b"UNKNOWN", b"TCP4", b"TCP6", b"::ffff:", b"65536", b"\x16\x03\x01\0\1\0", b"\x16\x03\x01\0\0"]
_HEADERS = collect_bytes("libs.dataplane.test_proxy_protocol") + [encode_header("v2", it, TARGET) for it in (V4, V6)]
SEEDS = [make_seed(it) for it in _HEADERS]
_HELLO = hello_for("Shop.example.org")
SEEDS += [make_seed(it, options=1) for it in (_HELLO, hello_for(None))]
_RECORD_HEADER_BYTES = 5


def check(case: Case) -> None:
    if case.has(0):
        _check_hello(case)
    else:
        _check_header(case)


def _check_hello(case: Case) -> None:
    in_pieces = _read_hello(case.split(case.data))
    if len(case.data) <= routed.MAX_BYTES:  # the last read may go beyond the limit, and complete a longer hello
        assert in_pieces == _read_hello([case.data]), "the pieces change the result"
    name, _ = in_pieces or ("", False)
    assert name == name.lower()
    if case.data == _HELLO:
        assert name == "shop.example.org"

    message = case.data[_RECORD_HEADER_BYTES:]
    if 0 < len(message) < routed.MAX_BYTES // 2:
        in_records = b"".join(map(_make_record, case.split(message)))
        assert _read_hello([in_records]) == _read_hello([_make_record(message)]), "the records change the result"


def _make_record(fragment: bytes) -> bytes:
    return b"\x16\x03\x01" + len(fragment).to_bytes(2) + fragment


def _check_header(case: Case) -> None:
    origin = _read_header([case.data])
    assert _read_header(case.split(case.data)) == origin, "the pieces change the result"
    if origin is None:
        return
    assert case.data.startswith(origin.header)
    if origin.source is not None:
        for version in ("v1", "v2"):
            assert _list_ends(decode_header(origin.pass_on(version))) == _list_ends(origin)


def _read_header(pieces: list[bytes]) -> Origin | None:
    """Return the header; None if it is refused or incomplete."""
    waiting = b""
    with suppress(ValueError):
        for piece in filter(None, pieces):
            waiting += piece
            if (origin := decode_header(waiting[: proxy_protocol.MAX_BYTES])) is not None:
                return origin
            assert len(waiting) < proxy_protocol.MAX_BYTES, "it waits for bytes that it will never read"
    return None


def _list_ends(origin: Origin) -> list[tuple[object, int]]:
    """Return the addresses and ports of a header. An IPv4 address has two spellings."""
    ends = [(ip_address(host), port) for host, port in (origin.source, origin.target)]
    return [(getattr(address, "ipv4_mapped", None) or address, port) for address, port in ends]


def _read_hello(pieces: list[bytes]) -> tuple[str, bool] | None:
    """Return the server name, and whether it is that of a ClientHello; None if that is incomplete."""
    reader = routed.HelloReader()
    for piece in pieces:
        for at in range(0, len(piece), routed.FIRST_BYTES):
            name = reader.feed(piece[at : at + routed.FIRST_BYTES])
            if name is not None:
                assert b"".join(pieces).startswith(reader.received), "the backend gets other bytes"
                return name, reader.has_hello
            assert len(reader.received) < routed.MAX_BYTES, "the connection keeps too much"
    return None
