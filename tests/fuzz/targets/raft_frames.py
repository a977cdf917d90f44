"""The frames of one connection between raft members. In the input, each line is the JSON of one frame."""

import re
from contextlib import suppress
from zlib import crc32

from hypothesis import HealthCheck, given, settings
from tests.fuzz.cases import MAX_INPUT_BYTES, Case, collect_bytes, make_seed
from tests.support.samples.raft_frames import SENDER, find_deepest_json, payloads, written

from kubevip_election_raft import _serialization
from kubevip_election_raft._consensus.values import entries, messages
from kubevip_election_raft._wire import changes, codec
from kubevip_election_raft._wire.codec import Decoder, Envelope, Frame, FrameError

PARSERS = (codec, changes, _serialization, entries)
_DEEPEST = find_deepest_json()


def _list_conversations() -> list[bytes]:
    """Return pairs of frames for messages of the codec's tests: a whole message, and the changes to the next one."""
    examples: dict[type, list[codec.Payload]] = {}

    @settings(max_examples=150, derandomize=True, database=None, deadline=None, suppress_health_check=list(HealthCheck))
    @given(payloads)
    def collect(message: codec.Payload) -> None:
        examples.setdefault(type(message), []).append(message)

    collect()
    envelope = Envelope(cluster="a", sender=SENDER, epoch=1)
    return [
        envelope.enclose(first)[4:] + b"\n" + envelope.enclose_changes(first, second)[4:]
        for some in examples.values()
        for first, second in zip(some, reversed(some), strict=True)
    ]


#: Stands for nested lists, because mutations never balance hundreds of brackets.
_NESTED = b"\1"

_CLAIM = messages.Claim(group="g", grant=entries.Grant(term=1, index=1))
_RELEASE = written([messages.Release(claims=(_CLAIM,) * 9)])[4:]
_BODIES = [it for it in _list_conversations() if len(it) < MAX_INPUT_BYTES // 2]
_BODIES.append(written([messages.Release(claims=(_CLAIM,) * 2)], version=1)[4:])
_BODIES += [_RELEASE + b"\n" + it for it in collect_bytes("plugins.election_raft.wire.test_codec")]
SEEDS = [make_seed(it, options) for it in _BODIES for options in (0b0100, 0b1000)]
SEEDS.append(make_seed(written([codec.Ping()] * 2), options=1))

# JSON gives no feedback until it is valid. Of two equal keys the last one applies, so these words replace a value.
_KEYS = sorted(set(re.findall(rb'"[a-z_]+":', b"".join(_BODIES))))
_VALUES = rb'null true -1 1e999 0.5 9007199254740993 "\ud800" [] {} [[]] ["a"]'.split()
_VALUES.append(_NESTED)
WORDS = [b"," + key + value for key in _KEYS for value in _VALUES] + [b'{"start":0,"end":0,"items":[]}', b"\n"]


def check(case: Case) -> None:
    bodies = case.data.split(b"\n")
    bodies[:2] = [_add_nesting(it, case) for it in bodies[:2]]  # more would exceed the limit of memory by themselves
    stream = case.data if case.has(0) else b"".join(len(it).to_bytes(4) + it for it in bodies)
    limit = codec.LARGEST_GREETING_BYTES if case.has(1) else codec.LARGEST_FRAME_BYTES
    frames = _read([stream], limit)
    if case.has(2):
        assert _read(case.split(stream), limit) == frames, "the pieces change the result"
    if frames:
        last = frames[-1]  # a member stores what it has received, and passes it on
        envelope = Envelope(cluster=last.cluster, sender=last.sender, epoch=last.epoch)
        assert Decoder().feed(envelope.enclose(last.message)) == [last]


def _add_nesting(body: bytes, case: Case) -> bytes:
    """Put deeply nested lists into `body`: instead of `_NESTED`, or as an unknown field of the inner objects."""
    # A depth that the JSON parser just accepts may be too much for later code. Each mutation tries another one.
    depth = _DEEPEST - crc32(body) % 64
    if case.has(3):
        body = body[:1] + body[1:].replace(b'{"', b'{"x":%b,"' % _NESTED)
    return body.replace(_NESTED, b"[" * depth + b"]" * depth, 4)


def _read(pieces: list[bytes], limit: int) -> list[Frame] | None:
    """Return the frames; None if one of them is refused."""
    decoder = Decoder(limit)
    with suppress(FrameError):
        return [frame for piece in pieces for frame in decoder.feed(piece)]
    return None
