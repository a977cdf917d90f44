"""What the targets for HTTP share: seeds, words, and the ways in which a connection calls the parsers."""

from typing import Any

from tests.fuzz.cases import Case, collect_bytes
from tests.support.samples import http_messages as parts

from kubevip_proxy_http._message.fields import read_fields
from kubevip_proxy_http._message.heads import MAX_HEAD_BYTES

_TESTS = ("absolute_urls", "differential", "forwarding", "legal", "normalizing", "short_path")
SAMPLES = collect_bytes("support.samples.http_messages", *(f"plugins.proxy_http.test_{it}" for it in _TESTS))
HEADERS = parts.COMMON + parts.OF_REQUESTS + parts.OF_RESPONSES + parts.UNUSUAL
HEADERS += parts.FRAMING + parts.HOSTS + parts.HEADERS
#: A regular expression gives no feedback until it matches, so the fuzzer needs the words in it.
WORDS = [*parts.PIECES, *(b"\r\n" + it for it in HEADERS), *parts.FIRST_LINES]


def choose_limit(case: Case) -> int:
    """Return the limit for a head. With a small limit, the fuzzer finds the boundary sooner."""
    return 64 if case.has(0) else MAX_HEAD_BYTES


def describe(parsed: Any) -> dict[str, object] | None:
    """Return all attributes of a request or a response."""
    if parsed is None:
        return None
    values = {name: getattr(parsed, name) for name in parsed.__slots__}
    return values | {"fields": describe(parsed.fields)} if "fields" in values else values


def check_forwarded(head: bytes, length: int | None, is_chunked: bool) -> None:
    """Assert that a forwarded head is well formed, and announces the body that the proxy will send."""
    assert head.endswith(b"\r\n\r\n")
    fields = read_fields(head[head.index(b"\r\n") : -4], len(head))
    assert (fields.length, fields.is_chunked) == (length, is_chunked)
