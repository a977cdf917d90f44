"""Frames: an encoded message comes back, and any other bytes raise FrameError and nothing else."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.simulators.raft.group import decode, encode
from tests.support.samples.raft_frames import SENDER, find_deepest_json, names, payloads, processes, written

from kubevip_election_raft._consensus.values.entries import Grant, GroupState, Placement, Process, Snapshot
from kubevip_election_raft._consensus.values.messages import (
    Claim,
    InstallSnapshot,
    MoveResponse,
    Offer,
    Offers,
    PromiseRequest,
    Release,
)
from kubevip_election_raft._consensus.values.sizes import MAX_GROUPS
from kubevip_election_raft._wire.codec import (
    LARGEST_FRAME_BYTES,
    LARGEST_GREETING_BYTES,
    Decoder,
    Frame,
    FrameError,
    Ping,
)

#: Examples for each property; KUBEVIP_SEEDS=5000 tries more.
EXAMPLES = int(os.environ.get("KUBEVIP_SEEDS", "100"))


frames = st.builds(Frame, cluster=names, sender=processes, message=payloads, epoch=st.integers(0, 2**53))
json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=5), inner, max_size=4),
    max_leaves=8,
)


def frame_of(message: Any) -> Frame:
    return Frame(cluster="rack-7", sender=SENDER, message=message)


def body_of(frame: Frame, **changes: object) -> bytes:
    envelope = json.loads(encode(frame)[4:])
    return json.dumps(envelope | changes).encode()


def append_of(command: object) -> bytes:
    """A frame that appends an entry with such a command."""
    fields = {"term": 1, "round": 1, "previous_index": 0, "previous_term": 0, "commit": 0, "seconds": 0.1}
    entry = {"term": 1, "index": 1, "command": command}
    return body_of(frame_of(Ping()), k="AppendEntries", m=fields | {"entries": [entry]})


@given(frames)
def test_decoder_restores_what_was_encoded(frame: Frame) -> None:
    assert Decoder().feed(encode(frame)) == [frame]


@pytest.mark.computing
@given(st.lists(frames, min_size=1, max_size=4), st.integers(1, 50))
def test_frames_come_back_however_the_stream_is_cut(sent: list[Frame], size: int) -> None:
    data = b"".join(map(encode, sent))
    decoder = Decoder()
    received = list[Frame]()
    for start in range(0, len(data), size):
        received += decoder.feed(data[start : start + size])
    assert received == sent


@pytest.mark.computing
@given(st.lists(frames.map(lambda frame: frame.message), max_size=30))
def test_decoder_restores_messages_that_came_as_changes(messages: list[Any]) -> None:
    for version in (1, 3):
        assert [frame.message for frame in Decoder().feed(written(messages, version))] == messages


@pytest.mark.computing
@given(st.lists(st.lists(st.integers(0, 12), max_size=14), min_size=2, max_size=4))
def test_decoder_restores_long_lists_that_came_as_changes(lists: list[list[int]]) -> None:
    claims = {number: Claim(group=f"g{number}", grant=Grant(term=1, index=number)) for number in range(13)}
    messages = [
        PromiseRequest(round=round_, seconds=0.18, claims=tuple(claims[number] for number in numbers))
        for round_, numbers in enumerate(lists)
    ]
    for version in (1, 3):
        assert [frame.message for frame in Decoder().feed(written(messages, version))] == messages


def test_frame_is_as_short_for_thousands_of_groups_as_for_one() -> None:
    claims = tuple(Claim(group=f"g{number}", grant=Grant(term=1, index=number)) for number in range(3000))
    first, second = (PromiseRequest(round=round_, seconds=0.18, claims=claims) for round_ in (1, 2))
    third = PromiseRequest(round=3, seconds=0.18, claims=(*claims[:70], *claims[71:]))
    assert written((first, second)).removeprefix(written((first,)))[4:] == b'{"k":"PromiseRequest","r":2}'
    assert len(written((first, second, third))) - len(written((first, second))) < 100


@pytest.mark.parametrize(
    ("body", "complaint"),
    [
        (b'{"k":"Shutdown"}', "unknown kind"),
        (b'{"k":"PromiseRequest","r":2}', "changes of a PromiseRequest that was never sent"),
        (b'{"k":"Release","d":7}', "expected an object"),
        (b'{"k":"Release","d":{"claims":{"start":0,"end":10,"items":[]}}}', "a part of a list of 9"),
        (b'{"k":"Release","d":{"claims":{"start":2,"end":1,"items":[]}}}', "a part of a list of 9"),
        (b'{"k":"Release","d":{"claims":{"start":0,"end":0,"items":[{}]}}}', "group is missing"),
        (b'{"k":"Release","d":{"claims":{"start":0,"end":0}}}', "expected a list"),
        (b'{"k":"Release","d":{"claims":{"start":9,"end":9,"items":[%b]}}}', "a shorter list"),
        (b'{"k":"Release"', "not JSON"),
    ],
)
def test_decoder_refuses_changes_that_are_none(body: bytes, complaint: str) -> None:
    claim = Claim(group="g", grant=Grant(term=1, index=1))
    if b"%b" in body:
        body %= b",".join([b'{"group":"g","grant":{"term":1,"index":1}}'] * 8190)
    decoder = Decoder()
    decoder.feed(written([Release(claims=(claim,) * 9)]))
    with pytest.raises(FrameError, match=complaint):
        decoder.feed(len(body).to_bytes(4, "big") + body)


@given(st.binary(max_size=300))
@settings(max_examples=EXAMPLES)
def test_decoder_raises_only_frame_errors_for_any_bytes(data: bytes) -> None:
    try:
        Decoder().feed(data)
    except FrameError:
        pass


@given(st.binary(max_size=120))
@settings(max_examples=EXAMPLES)
def test_decoder_raises_only_frame_errors_for_any_body(body: bytes) -> None:
    try:
        decode(body)
    except FrameError:
        pass


@pytest.mark.computing
@given(frames, st.data())
@settings(max_examples=EXAMPLES)
def test_decoder_raises_only_frame_errors_for_a_changed_field(frame: Frame, data: st.DataObject) -> None:
    envelope = json.loads(encode(frame)[4:])
    target = envelope if data.draw(st.booleans()) or not envelope["m"] else envelope["m"]
    target[data.draw(st.sampled_from(sorted(target)))] = data.draw(json_values)
    try:
        decoded = decode(json.dumps(envelope).encode())
    except FrameError:
        return
    assert Decoder().feed(encode(decoded)) == [decoded]  # the accepted frames are sound


@given(frames, st.data())
def test_frame_with_one_byte_changed_is_a_frame_or_a_frame_error(frame: Frame, data: st.DataObject) -> None:
    body = bytearray(encode(frame)[4:])
    body[data.draw(st.integers(0, len(body) - 1))] = data.draw(st.integers(0, 255))
    try:
        decode(bytes(body))
    except FrameError:
        pass


def test_decoder_refuses_a_frame_by_its_length_alone() -> None:
    with pytest.raises(FrameError, match=f"at most {LARGEST_FRAME_BYTES}"):
        Decoder().feed((LARGEST_FRAME_BYTES + 1).to_bytes(4, "big"))


def test_frame_has_room_for_the_most_groups() -> None:
    """With names as long as those of Services: a namespace and a name of 63 characters each."""
    groups = [f"{number:063}/{number:063}" for number in range(MAX_GROUPS)]
    process = Process(name="n" * 63, incarnation=2**40, disk_id=2**48)
    grant = Grant(term=2**20, index=2**30)
    placement = Placement(process=process, grant=grant, why=f"{process.name} cannot hold all of it")
    state = GroupState(placements=dict.fromkeys(groups, placement))
    offers = tuple(Offer(group=group, prefer=(process.name,), spent=grant) for group in groups)
    for message in (
        InstallSnapshot(term=1, round=1, seconds=1.0, snapshot=Snapshot(index=1, term=1, state=state)),
        PromiseRequest(round=1, seconds=1.0, claims=tuple(Claim(group=group, grant=grant) for group in groups)),
        Offers(version=1, offers=offers),
    ):
        (frame,) = Decoder().feed(encode(Frame(cluster="rack-7", sender=process, message=message)))
        assert frame.message == message


def test_nothing_beyond_the_largest_frame_is_kept() -> None:
    decoder = Decoder()
    decoder.feed(LARGEST_FRAME_BYTES.to_bytes(4, "big") + b" " * (LARGEST_FRAME_BYTES - 1))
    with pytest.raises(FrameError):
        decoder.feed(b" ")


@pytest.mark.parametrize(
    ("body", "complaint"),
    [
        (b"[" * 5000, "not JSON"),
        (b'{"v":1e999}', "protocol version"),
        (b'{"v":NaN}', "not a number"),
        (b"\xff", "not JSON"),
        (b"[]", "frame: expected an object"),
        (b'{"v":' + b"9" * 5000 + b"}", "not JSON"),
        (body_of(frame_of(Ping()), v=4), "protocol version 4; this member understands 1 and 3"),
        (body_of(frame_of(Ping()), v=True), "protocol version"),
        (body_of(frame_of(Ping()), k="Shutdown"), "unknown kind"),
        (body_of(frame_of(Ping()), k=["Ping"]), "unknown kind"),
        (body_of(frame_of(Ping()), s="n" * 254), "short string"),
        (body_of(frame_of(Ping()), i=-1), "Process"),
        (body_of(frame_of(Ping()), i=True), "integer"),
        (body_of(frame_of(Ping()), m=None), "expected an object"),
        (body_of(frame_of(MoveResponse(request=1)), k="MoveRequest", m={"request": 1}), "group is missing"),
        (body_of(frame_of(MoveResponse(request=1)), m={"request": 1.5}), "integer"),
        (body_of(frame_of(Release(claims=())), m={"claims": {}}), "expected a list"),
        (body_of(frame_of(Release(claims=())), m={"claims": [None] * 8193}), "shorter list"),
        (body_of(frame_of(Release(claims=())), m={"claims": [{"group": "g"}]}), "grant is missing"),
        (append_of(["Format", {}]), "expected one of NoOp, Place, SetMembers"),
        (append_of("NoOp"), "expected a list"),
    ],
)
def test_refusal_says_what_is_wrong(body: bytes, complaint: str) -> None:
    with pytest.raises(FrameError, match=complaint):
        decode(body)


@pytest.mark.computing
def test_decoder_raises_only_frame_errors_for_deep_nesting() -> None:
    """Items are compared with each other, which needs more stack than the JSON parser does."""
    item = {"group": "g", "process": None, "why": "", "x": "nested"}
    body = append_of(["Place", {"placed": [item, item]}]).removesuffix(b"}") + b',"r":1}'
    deepest = find_deepest_json()
    for depth in range(deepest - 100, deepest + 10):
        with suppress(FrameError):
            assert decode(body.replace(b'"nested"', b"[" * depth + b"]" * depth)) == decode(body)


def test_promise_longer_than_the_limit_is_no_message() -> None:
    body = body_of(frame_of(Ping()), k="PromiseRequest", m={"round": 1, "seconds": 61.0, "claims": []})
    with pytest.raises(FrameError, match="PromiseRequest"):
        decode(body)


def test_fields_of_a_later_version_are_ignored() -> None:
    body = body_of(frame_of(MoveResponse(request=1)), m={"request": 1, "refusal": "", "urgent": True}, x=1)
    assert decode(body) == frame_of(MoveResponse(request=1))


def test_stranger_may_not_say_as_much_as_a_member() -> None:
    decoder = Decoder(LARGEST_GREETING_BYTES)
    with pytest.raises(FrameError, match="at most 16384"):
        decoder.feed((LARGEST_GREETING_BYTES + 1).to_bytes(4, "big"))
    decoder = Decoder(LARGEST_GREETING_BYTES)
    decoder.limit = LARGEST_FRAME_BYTES
    assert decoder.feed((LARGEST_GREETING_BYTES + 1).to_bytes(4, "big")) == []


def test_frame_holds_thousands_of_groups() -> None:
    many = tuple(Claim(group=f"service-{number:05}", grant=Grant(term=17, index=4711)) for number in range(5000))
    frame = frame_of(PromiseRequest(round=1, seconds=0.18, claims=many))
    assert Decoder().feed(encode(frame)) == [frame]


@pytest.mark.parametrize(("version", "grants"), [(1, 40), (3, 2)])
def test_lists_are_packed_only_for_peers_that_can_read_it(version: int, grants: int) -> None:
    claims = tuple(Claim(group=f'g"{number}', grant=Grant(term=1, index=1)) for number in range(40))
    messages = [Release(claims=claims[:20]), Release(claims=claims[20:])]
    assert written(messages, version).count(b"grant") == grants
    assert [frame.message for frame in Decoder().feed(written(messages, version))] == messages
