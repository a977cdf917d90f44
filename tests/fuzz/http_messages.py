"""What the targets for HTTP share: seeds, words, and the ways in which a connection calls the parsers."""

from typing import Any

from tests.fuzz.cases import Case, collect_bytes
from tests.plugins.proxy_http import (
    test_absolute_urls,
    test_differential,
    test_forwarding,
    test_legal,
    test_normalizing,
    test_short_path,
)

from kubevip_proxy_http._message.fields import read_fields
from kubevip_proxy_http._message.heads import MAX_HEAD_BYTES

SAMPLES = collect_bytes(
    test_absolute_urls, test_differential, test_forwarding, test_legal, test_normalizing, test_short_path
)
HEADERS = test_short_path.COMMON + test_short_path.OF_REQUESTS + test_short_path.OF_RESPONSES + test_short_path.UNUSUAL
HEADERS += test_short_path.FRAMING + test_short_path.HOSTS + test_normalizing.HEADERS
#: A regular expression gives no feedback until it matches, so the fuzzer needs the words in it.
WORDS = [*test_differential.PIECES, *(b"\r\n" + it for it in HEADERS), *test_short_path.FIRST_LINES]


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
