"""The cost of reading a message is linear in its size: a seeded search for inputs that cost more.

Cost is processor time, in units of a plain Python loop over the same bytes, so a slow or busy machine changes nothing.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from functools import partial
from random import Random

import pytest

from kubevip_dataplane._worker.admission.proxy_protocol import MAX_BYTES, decode_header
from kubevip_proxy_http._message.bodies import Chunks
from kubevip_proxy_http._message.conditions import Matcher
from kubevip_proxy_http._message.fields import FieldEdits
from kubevip_proxy_http._message.forwarding import Forwarding
from kubevip_proxy_http._message.grammar import Refused
from kubevip_proxy_http._message.heads import RequestReader, ResponseReader
from kubevip_proxy_http._message.log_line import Entry, combined_line
from kubevip_proxy_http._message.routing import Route, Routes
from kubevip_proxy_http._relay.settings import AffinityCookie

SIZE = 128 << 10
#: Patterns for each form; KUBEVIP_SEEDS=5000 tries more.
ROUNDS = int(os.environ.get("KUBEVIP_SEEDS", "48")) // 12
#: The dearest linear input takes about 20 loops; at this size a quadratic one takes thousands.
MOST_LOOPS = 150

PIECES = [b"a", b"0", b"1", b",", b" ", b"\t", b";", b"=", b":", b'"', b"\\", b"/", b"..", b"%2e", b"\r\n", b"-", b"#"]
FIELDS = [b"Connection", b"Host", b"Cookie", b"X-Forwarded-For", b"Forwarded", b"Upgrade", b"Transfer-Encoding", b"A"]
REQUESTS = [b"GET / HTTP/1.1\r\nHost: x\r\n%b: @\r\n\r\n" % name for name in FIELDS]
REQUESTS += [b"@ / HTTP/1.1\r\n\r\n", b"GET /@ HTTP/1.1\r\n\r\n", b"GET http://@ HTTP/1.1\r\n\r\n", b"@"]
RESPONSES = [b"HTTP/1.1 200 @\r\n\r\n", *(b"HTTP/1.1 200 OK\r\n%b: @\r\n\r\n" % name for name in FIELDS)]


def read_request(data):
    if (request := RequestReader(1 << 20).read(data)) is not None:
        forwarding = Forwarding("192.0.2.1", b"http", lambda _: True, True)
        forwarding.set_fields(request.fields, request.fields.host)
        forwarding.set_id(b"id")
        Routes([Route(Matcher("*.a", "/a"), prefix="/")]).direct(request, forwarding)
        forwarding.pass_on(request.method, request.target, b"", FieldEdits({"A": "b"}, ["C"]))
        AffinityCookie(b"a").field_for(request, "backend")
        combined_line(Entry(request, forwarding.source, "", 200, 0, 0.0, b""), "")


def cost(work):
    began = time.thread_time()
    with suppress(Refused, ValueError):
        work()
    return time.thread_time() - began


def is_linear(read, data):
    def loop():
        for _ in range(SIZE):
            pass

    return any(cost(partial(read, data)) < MOST_LOOPS * cost(loop) for _ in range(3))


def filler(rng):
    """Return a short pattern, repeated; half of the time with a name in it that differs each time."""
    unit = b"".join(rng.choices(PIECES, k=rng.randint(1, 4)))
    if rng.random() < 0.5:
        return unit * (SIZE // len(unit))
    return b"".join(b"%x%b" % (number, unit) for number in range(SIZE // (4 + len(unit))))


@pytest.mark.parametrize(
    ("read", "forms"),
    [
        (read_request, REQUESTS),
        (lambda data: ResponseReader(1 << 20).read(data), RESPONSES),
        (lambda data: Chunks().cut(data), [b"@", b"1;@\r\n", b'1;a="@', b"0\r\n@\r\n\r\n", b"0\r\nA: @\r\n\r\n"]),
        (lambda data: decode_header(data[:MAX_BYTES]), [b"PROXY @", b"PROXY TCP6 @", b"\r\n\r\n\0\r\nQUIT\n!\x11@"]),
    ],
    ids=["requests", "responses", "chunks", "proxy headers"],
)
def test_no_input_costs_more_than_its_size(read, forms):
    rng = Random(2)
    for form in forms * ROUNDS:
        data = form.replace(b"@", filler(rng))
        assert is_linear(read, data), data[:120]


def test_connection_field_with_many_names_is_cheap():
    names = b",".join(b"%x" % number for number in range(SIZE // 5))
    data = b"GET / HTTP/1.1\r\nHost: x\r\nFF: gone\r\nKept: 1\r\nConnection: " + names + b"\r\n\r\n"
    assert RequestReader(1 << 20).read(data).fields.text == b"\r\nHost: x\r\nKept: 1"
    assert is_linear(read_request, data)


@pytest.mark.parametrize("line", [b"GET / HTTP/1.1", b"HTTP/1.1 200 OK"])
def test_head_that_comes_in_pieces_is_searched_once(line):
    def read_in_pieces(data):
        reader = (RequestReader if line.startswith(b"GET") else ResponseReader)(1 << 20)
        for end in range(0, len(data), 64):
            assert reader.read(data[:end]) is None
        assert reader.read(data).size == len(data)

    assert is_linear(read_in_pieces, line + b"\r\nHost: x\r\nA: " + b"a" * SIZE + b"\r\n\r\n")
