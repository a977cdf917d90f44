"""The head of a request, as `Client.on_head` reads, forwards and logs it."""

import json
from contextlib import suppress

from tests.fuzz import http_messages
from tests.fuzz.cases import Case, make_seed
from tests.fuzz.http_messages import HEADERS, SAMPLES, check_forwarded, choose_limit, describe

from kubevip_dataplane._worker.admission import source_ranges
from kubevip_proxy_http._message import fields, forwarding, heads, log_line, short_path
from kubevip_proxy_http._message.grammar import Refused
from kubevip_proxy_http._message.messages import Request
from kubevip_proxy_http._relay.client import _empty_lines

PARSERS = (heads, fields, short_path, forwarding, log_line, source_ranges)
WORDS = [*http_messages.WORDS, b"\r\nX-Request-Id: a", b"\r\nReferer: a", b"\r\nUser-Agent: a", b"[::1]:1", b"host="]
WORDS += [b"\r\nX-Forwarded-Ssl: on", b"\r\nConnection: TE", b"10.0.0.2:1", b"h2c"]
_REQUESTS = [it for it in SAMPLES if b" HTTP/" in it]
_REQUESTS += [b"GET / HTTP/1.1\r\nHost: x\r\n%b\r\n\r\n" % it for it in HEADERS]
SEEDS = [make_seed(it, options) for it in _REQUESTS for options in (0, 0b110)]

_TRUSTS = source_ranges.SourceRanges(["10.0.0.0/8", "2001:db8::/32"]).has


def check(case: Case) -> None:
    max_bytes = choose_limit(case)
    request = _read([case.data], max_bytes)
    assert describe(_read(case.split(case.data), max_bytes)) == describe(request), "the pieces change the result"
    if (usual := short_path.read_usual_request(case.data, max_bytes)) is not None:
        assert describe(usual) == describe(heads.RequestReader(max_bytes).read_strictly(case.data))
    if request is None:
        _check_log(log_line.unread_request(case.data), "10.0.0.1", b"")
    else:
        _forward(case, request)


def _read(pieces: list[bytes], max_bytes: int) -> Request | None:
    """Return the first request; None if it is refused or incomplete."""
    reader = heads.RequestReader(max_bytes)
    rest = b""
    with suppress(Refused):
        for piece in pieces:
            rest += piece
            request = reader.read(rest)
            if request is None and rest.startswith(b"\r\n"):
                rest = _empty_lines(b"", rest)
                request = reader.read(rest)
            if request is not None:
                return request
            assert len(rest) <= max_bytes + 4, "the connection keeps too much"
    return None


def _forward(case: Case, request: Request) -> None:
    address = "2001:db8::2" if case.has(3) else "10.0.0.1"
    hop = forwarding.Forwarding(address, b"http", _TRUSTS if case.has(1) else None, has_ids=case.has(2))
    hop.set_fields(request.fields, b"192.0.2.1:80" if request.fields.host is None else request.fields.host)
    if case.has(2):
        hop.set_id(b"new")
    head = hop.restore_url(_empty_lines(b"", case.data), hop.pass_on(request.method, request.target, b""))
    check_forwarded(head, request.fields.length, request.fields.is_chunked)
    _check_log(request, hop.source, hop.request_id)


def _check_log(request: Request, source: str, request_id: bytes) -> None:
    entry = log_line.Entry(request, source, "backend", 200, 0, 0.0, request_id)
    line = log_line.combined_line(entry, "date").removesuffix("\n")
    assert line.isprintable()
    assert line.count('"') == 6
    assert json.loads(log_line.json_line(entry, "date"))["client"] == source
