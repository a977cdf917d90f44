"""The short path takes the usual messages, and gives the same result as the strict parser for all that it takes.

Messages are made and changed at random, from a seed: `KUBEVIP_FUZZ=1000000` for more than the test suite has time for.
"""

import os
from random import Random

import pytest
from tests.support.samples.http_messages import COMMON, FIRST_LINES, FRAMING, HOSTS, OF_REQUESTS, OF_RESPONSES, UNUSUAL

from kubevip_proxy_http._message import bodies
from kubevip_proxy_http._message.fields import MAX_HEADERS
from kubevip_proxy_http._message.forwarding import Forwarding, head_of
from kubevip_proxy_http._message.grammar import Refused
from kubevip_proxy_http._message.heads import MAX_HEAD_BYTES, RequestReader, ResponseReader
from kubevip_proxy_http._message.short_path import read_usual_request, read_usual_response

ROUNDS = int(os.environ.get("KUBEVIP_FUZZ", "4000"))

PIECES = [b"\r\n", b"\r\n\r\n", b"\r\n ", *(bytes([it]) for it in b"\0\t\n\v\r #,:;0a_\x7f\x80")]


def make_lines(rng, is_request):
    headers = [*rng.sample(COMMON + (OF_REQUESTS if is_request else OF_RESPONSES), rng.randint(0, 10))]
    headers += rng.sample(FRAMING, rng.randint(0, 1)) + rng.sample(HOSTS, is_request)
    rng.shuffle(headers)
    spell = rng.choice((bytes, bytes.lower, bytes.upper))
    lines = [spell(name) + colon + value for name, colon, value in (it.partition(b":") for it in headers)]
    if is_request:
        return [rng.choice((b"GET /a%20b?c[]=d HTTP/1.1", b"PATCH / HTTP/1.1")), *lines]
    return [rng.choice((b"HTTP/1.1 200 OK", b"HTTP/1.1 404 ", b"HTTP/1.1 500")), *lines]


def join(lines):
    return b"\r\n".join(lines) + b"\r\n\r\nhello\r\n\r\n"


def mutate(rng, data):
    for _ in range(rng.randint(0, 2)):
        at = rng.randrange(len(data))
        at = rng.choice((at, data.find(b"\r", at), data.find(b":", at) + rng.randint(0, 2)))
        data = data[:at] + rng.choice((b"", *PIECES)) + data[at + rng.randint(0, 2) :]
    return data


def list_attributes(parsed):
    return {name: getattr(parsed, name) for name in parsed.__slots__ if name != "fields"}


def describe_request(request):
    forwarded = []
    for trusts in (None, lambda _: True):
        forwarding = Forwarding("10.0.0.1", b"http", trusts)
        forwarding.set_fields(request.fields, request.fields.host)
        forwarded.append(forwarding.pass_on(request.method, request.target, b""))
    return forwarded, list_attributes(request), list_attributes(request.fields)


def describe_response(response):
    return head_of(response, None, is_last=False), list_attributes(response)


@pytest.mark.parametrize(
    ("read_usual", "reader", "describe"),
    [(read_usual_request, RequestReader, describe_request), (read_usual_response, ResponseReader, describe_response)],
    ids=["requests", "responses"],
)
def test_both_paths_give_the_same_bytes(read_usual, reader, describe):
    rng = Random(1)
    accepted = 0
    for _ in range(ROUNDS):
        lines = make_lines(rng, is_request=reader is RequestReader)
        assert read_usual(join(lines), MAX_HEAD_BYTES) is not None, lines
        if rng.random() < 0.5:
            line = rng.choice(COMMON + OF_REQUESTS + OF_RESPONSES + FRAMING + HOSTS + UNUSUAL)
            lines.insert(rng.randint(1, len(lines)), line)
        if rng.random() < 0.2:
            lines[0] = rng.choice(FIRST_LINES)
        data = mutate(rng, join(lines))
        max_bytes = rng.choice((MAX_HEAD_BYTES, len(data) - rng.randint(0, 20)))
        if (usual := read_usual(data, max_bytes)) is not None:
            accepted += 1
            assert describe(usual) == describe(reader(max_bytes).read_strictly(data)), data
    assert ROUNDS / 10 < accepted < ROUNDS / 2


def test_limit_of_headers_applies_to_usual_requests():
    lines = [b"GET / HTTP/1.1", b"Host: a", *[b"A: b"] * (MAX_HEADERS - 1)]
    assert read_usual_request(join(lines), MAX_HEAD_BYTES) is not None
    with pytest.raises(Refused) as refusal:
        RequestReader().read(join([*lines, b"A: b"]))
    assert refusal.value.status == 431


def relay_chunks(data, piece_bytes, is_response):
    chunks = bodies.Chunks(is_response=is_response)
    results = []
    rest = b""
    for at in range(0, len(data), piece_bytes):
        try:
            passed, rest = chunks.cut(rest + data[at : at + piece_bytes])
        except Refused as refusal:
            return [*results, refusal.status]
        results.append((passed, rest, chunks.is_complete))
    return results


def test_skipping_small_chunks_changes_nothing(monkeypatch):
    rng = Random(1)
    for _ in range(ROUNDS // 8):
        sizes = rng.choices((1, 15, 16, 171, 256, 4095, 4096), k=5)
        form = rng.choice((b"%x\r\n%b\r\n", b"%X\r\n%b\r\n", b"%03x\r\n%b\r\n"))
        data = mutate(rng, b"".join(form % (size, b"x" * size) for size in (*sizes, 0)) + b"1\r\nx\r\n")
        arguments = data, rng.choice((len(data), rng.randint(20, 400))), rng.random() < 0.5
        with monkeypatch.context() as patch:
            patch.setattr(bodies, "_skip_small_chunks", lambda _, end: end)
            expected = relay_chunks(*arguments)
        assert relay_chunks(*arguments) == expected, arguments


@pytest.mark.parametrize("reader_class", [RequestReader, ResponseReader])
def test_head_that_needs_two_reads_takes_the_short_path(reader_class, monkeypatch):
    data = join([*make_lines(Random(1), reader_class is RequestReader), b"X-Long: " + b"a" * 5000])
    reader = reader_class()
    assert reader.read(data[:4096]) is None
    monkeypatch.delattr(reader_class, "read_strictly")
    assert data[reader.read(data).size :].startswith(b"hello")


@pytest.mark.parametrize(
    ("reader_class", "head"),
    [
        (RequestReader, b"GET / HTTP/1.1\r\nHost: a"),
        (RequestReader, b"GET / HTTP/1.0"),
        (ResponseReader, b"HTTP/1.1 200 OK\r\nA: b"),
    ],
)
def test_limit_of_a_head_is_the_same_in_any_pieces(reader_class, head):
    data = head + b"\r\n\r\n"
    for cut in range(1, len(data)):
        reader = reader_class(len(head))
        assert reader.read(data[:cut]) is None
        assert reader.read(data).size == len(data)
    with pytest.raises(Refused):
        reader_class(len(head) - 1).read(data)
