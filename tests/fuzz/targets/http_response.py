"""The head of a response, as `Server.on_head` reads it and the client's connection forwards it."""

from contextlib import suppress

from tests.fuzz import http_messages
from tests.fuzz.cases import Case, make_seed
from tests.fuzz.http_messages import HEADERS, SAMPLES, check_forwarded, choose_limit, describe

from kubevip_proxy_http._message import fields, forwarding, heads, normalizing, short_path
from kubevip_proxy_http._message.grammar import Refused
from kubevip_proxy_http._message.messages import Response

PARSERS = (heads, fields, short_path, normalizing, forwarding)
WORDS = http_messages.WORDS
_RESPONSES = [it for it in SAMPLES if it.lstrip().startswith(b"HTTP/")]
_RESPONSES += [b"HTTP/1.1 200 OK\r\n%b\r\n\r\n" % it for it in HEADERS]
SEEDS = [make_seed(it) for it in _RESPONSES]


def check(case: Case) -> None:
    max_bytes = choose_limit(case)
    response = _read([case.data], max_bytes)
    assert describe(_read(case.split(case.data), max_bytes)) == describe(response), "the pieces change the result"
    if (usual := short_path.read_usual_response(case.data, max_bytes)) is not None:
        assert describe(usual) == describe(heads.ResponseReader(max_bytes).read_strictly(case.data))
    if response is not None:
        is_for_1_0 = case.has(1)
        head = forwarding.head_of(response, None, is_last=case.has(2), is_for_1_0=is_for_1_0)
        check_forwarded(head, response.length, response.is_chunked and not is_for_1_0)


def _read(pieces: list[bytes], max_bytes: int) -> Response | None:
    """Return the first response behind the interim ones; None if it is refused or incomplete."""
    reader = heads.ResponseReader(max_bytes)
    rest = b""
    with suppress(Refused):
        for piece in pieces:
            rest += piece
            while rest and (response := reader.read(rest)) is not None:
                if response.status >= 200 or response.status == 101:
                    return response
                rest = rest[response.size :]
            assert len(rest) <= max_bytes + 4, "the connection keeps too much"
    return None
