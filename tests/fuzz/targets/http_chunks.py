"""A chunked body of a request or of a response, as `Wire.cut_body` relays it."""

from contextlib import suppress

from tests.fuzz.cases import Case, make_seed
from tests.fuzz.http_messages import SAMPLES
from tests.support.samples.http_messages import CHUNKS, PIECES

from kubevip_proxy_http._message import bodies
from kubevip_proxy_http._message.grammar import Refused

PARSERS = (bodies,)
WORDS = [*PIECES, b"0\r\n\r\n", b"1\r\nx\r\n", b' ; a = "b\\"c"', b"\r\nCookie: a"]
_BODIES = [it.partition(b"chunked\r\n\r\n")[2] for it in SAMPLES] + CHUNKS
SEEDS = [make_seed(it, options) for it in _BODIES if it for options in (0, 1)]


def check(case: Case) -> None:
    is_response = case.has(0)
    whole = _relay([case.data], is_response=is_response)
    assert _relay(case.split(case.data), is_response=is_response) == whole, "the pieces change the result"
    # Only the data are forwarded to a client with HTTP/1.0. That mode skips no small chunks, so it checks the skipping.
    payload = _relay(case.split(case.data), is_response=is_response, is_payload=True)
    if whole is None:
        assert payload is None
        return
    forwarded, next_message = whole
    assert _relay([forwarded + next_message]) == whole, "the forwarded body is not in the usual syntax"
    assert _relay([forwarded + next_message], is_payload=True) == payload


def _relay(pieces: list[bytes], *, is_response: bool = False, is_payload: bool = False) -> tuple[bytes, bytes] | None:
    """Return the forwarded body and the bytes behind it; None if the body is refused or incomplete."""
    chunks = bodies.Chunks(is_payload=is_payload, is_response=is_response)
    forwarded = b""
    rest = b""
    with suppress(Refused):
        for count, piece in enumerate(pieces, 1):
            passed, rest = chunks.cut(rest + piece)
            forwarded += passed
            if chunks.is_complete:
                return forwarded, b"".join((rest, *pieces[count:]))
            assert len(rest) <= bodies.MAX_CHUNK_LINE_BYTES + bodies.MAX_TRAILER_BYTES + 4, "it keeps too much"
    return None
