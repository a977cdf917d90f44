"""Notes between members, over real sockets on loopback; and their frames."""

import logging

import pytest
from anyio import sleep
from attrs import evolve
from tests.plugins.election_raft.peers import NAMES, Peer, frame, talk
from tests.support.samples.raft_notes import records
from tests.support.waiting import until

from kubevip import Notes
from kubevip.testing import free_port
from kubevip_election_raft._consensus.values.messages import MoveResponse
from kubevip_election_raft._wire import notes as carrier
from kubevip_election_raft._wire.codec import Decoder, FrameError, Hello
from kubevip_election_raft._wire.note_frames import MAX_TOPICS, SIGN_OF_LIFE, NoteDecoder, encode_changes

pytestmark = pytest.mark.anyio


@pytest.fixture
def port(monkeypatch):
    monkeypatch.setattr(carrier, "RETRY_SECONDS", 0.05)
    return free_port("127.0.0.1", "127.0.0.2", "127.0.0.3")


def member(name, port, **more):
    peer = Peer(name, port, **more)
    peer.notes = peer.transport.notes._notes
    peer.transport.notes.set_members({it: peer.endpoints[it] for it in NAMES if it != name})
    return peer


async def test_notes_follow_their_writer_and_outlive_it(port):
    one, two, three = (member(name, port) for name in NAMES)
    first = records(2000)
    second = records(10)
    async with two.running():
        async with one.running():
            one.notes.write("a", first)
            await until(lambda: two.notes.read("a") == first)
            kept = frozenset([*first][:700]) | second
            one.notes.write("a", kept)
            one.notes.write("b", second)
            async with three.running():  # it comes late, and gets all
                await until(
                    lambda: all((it.notes.read("a"), it.notes.read("b")) == (kept, second) for it in (two, three))
                )
            assert one.notes.carriers
        await until(lambda: "n1" in two.lost)
        assert two.notes.read("a") == kept
        again = member("n1", port, incarnation=2)
        async with again.running():
            again.notes.write("a", second)
            await until(lambda: (two.notes.read("a"), two.notes.read("b")) == (second, frozenset()))
    assert not two.notes.heard
    assert not one.notes.carriers


async def test_guests_exchange_notes_without_a_link(port):
    one = member("n1", port)
    two = member("n2", port)
    for peer in (one, two):
        peer.transport.set_peers({})
    async with one.running(), two.running():
        one.notes.write("a", written := records(3))
        await until(lambda: two.notes.read("a") == written)


async def test_member_that_reads_no_notes_delays_no_message(port, monkeypatch):
    one = member("n1", port)
    two = member("n2", port)
    monkeypatch.setattr(two.transport.notes, "_read", lambda *_: sleep(600))
    async with one.running(), two.running():
        one.notes.write("a", records(Notes.MOST_RECORDS))
        await until(lambda: two.notes.heard)

        def has_arrived():
            one.transport.send("n2", MoveResponse(request=7))
            return len(two.received) > 20

        await until(has_arrived)


async def test_earlier_release_is_offered_no_notes(port, monkeypatch):
    """Its welcome lacks the field."""
    one, two, three = (member(name, port) for name in NAMES)
    answer = two.transport._greeting.answer_hello
    monkeypatch.setattr(two.transport._greeting, "answer_hello", lambda *it: evolve(answer(*it), takes_notes=False))
    async with one.running(), two.running(), three.running():
        await until(lambda: not one.problem("n2"))
        one.notes.write("a", records(3))
        await until(lambda: three.notes.read("a"))
        assert not two.notes.heard


@pytest.mark.parametrize(
    ("greeting", "source", "refusal"),
    [
        ({"name": "n9"}, "127.0.0.2", "notes of n9, which is not a member of the cluster"),
        ({"cluster": "rack-8"}, "127.0.0.2", "notes of n2, which is not a member of the cluster"),
        ({}, "127.0.0.9", "notes of a machine that is not n2"),
    ],
)
async def test_stranger_leaves_no_notes(port, greeting, source, refusal, caplog):
    one = member("n1", port)
    async with one.running():
        with caplog.at_level(logging.WARNING, "kubevip.raft.transport"):
            answer = await talk(port, frame(Hello(to="", has_notes=True), **greeting), source=source)
        assert [it.message.refusal for it in Decoder().feed(answer)] in ([], [refusal])
        assert not one.notes.heard


async def test_certificate_decides_whose_notes_these_are(port):
    hello = Decoder().feed(frame(Hello(to="", has_notes=True)))[0]
    find_refusal = member("n1", port).transport.notes.find_refusal
    assert find_refusal(hello, "192.0.2.1", ("n2",)) == ""
    assert find_refusal(hello, "127.0.0.2", ("n3",)) == "notes of a machine that is not n2"


def test_decoder_takes_frames_in_any_pieces():
    written = records(1200)
    decoder = NoteDecoder()
    data = SIGN_OF_LIFE + b"".join(encode_changes("a", written | {bytes(65)}, is_added=True))
    for at in range(0, len(data), 777):
        decoder.feed(data[at : at + 777])
    assert decoder.topics == {"a": written}


@pytest.mark.parametrize(
    "frames",
    [
        lambda: [b"\0\0"],
        lambda: [b"\0\3\1\5a"],
        lambda: [b"\0\x45\1\1a\x41" + bytes(65)],
        lambda: encode_changes("a", records(Notes.MOST_RECORDS + 1), is_added=True),
        lambda: [it for topic in range(MAX_TOPICS + 1) for it in encode_changes(str(topic), [b"x"], is_added=True)],
    ],
    ids=["empty", "cut", "long", "records", "topics"],
)
def test_decoder_refuses_what_goes_beyond_a_limit(frames):
    with pytest.raises(FrameError):
        NoteDecoder().feed(b"".join(frames()))
