"""The two other protocols on raft's port: frames of notes, and the goodbye of a keeper."""

import socket
from contextlib import suppress
from unittest.mock import patch

from tests.fuzz.cases import Case, collect_bytes, make_seed
from tests.support.samples.raft_notes import ONE, SECRET, records

from kubevip import Notes
from kubevip_election_raft._wire import death_notices, note_frames
from kubevip_election_raft._wire.codec import FrameError
from kubevip_election_raft._wire.goodbye import MAGIC, SECRET_BYTES
from kubevip_election_raft._wire.note_frames import MAX_TOPICS, SIGN_OF_LIFE, encode_changes

PARSERS = (note_frames, death_notices)
_ADDED = b"".join(encode_changes("a", sorted(records(3)), is_added=True))
_REMOVED = b"".join(encode_changes("a", sorted(records(2)), is_added=False))
_TOPICS = b"".join(it for topic in range(MAX_TOPICS) for it in encode_changes(str(topic), [b"x"], is_added=True))
WORDS = [SIGN_OF_LIFE, _ADDED, _REMOVED, MAGIC]
SEEDS = [
    make_seed(it)
    for it in (SIGN_OF_LIFE + _ADDED + _REMOVED, _TOPICS, *collect_bytes("plugins.election_raft.wire.test_notes"))
]
SEEDS += [make_seed(MAGIC + SECRET, options) for options in (0b01, 0b11)]


def check(case: Case) -> None:
    if case.has(0):
        _check_goodbye(case)
        return
    topics = _read_notes([case.data])
    assert _read_notes(case.split(case.data)) == topics, "the pieces change the result"
    if topics is not None:
        assert len(topics) <= MAX_TOPICS
        assert all(len(it) <= Notes.LONGEST_RECORD for records in topics.values() for it in records)


def _read_notes(pieces: list[bytes]) -> dict[str, set[bytes]] | None:
    """Return the records by topic; None if a frame is refused."""
    decoder = note_frames.NoteDecoder()
    with suppress(FrameError):
        for piece in pieces:
            decoder.feed(piece)
        return decoder.topics
    return None


def _check_goodbye(case: Case) -> None:
    # No fuzzer can guess a secret, so the peer may have announced the hash of the one in the input.
    secret = case.data[len(MAGIC) :][:SECRET_BYTES] if case.has(1) else SECRET
    hashes = death_notices.SecretHashes()
    hashes.learn(ONE, death_notices.hash_secret(secret))
    peer = _Peer(case.split(case.data))
    with patch.object(death_notices, "wait_readable", _Peer.wait):
        try:
            death_notices.read_goodbye(peer).send(None)
        except StopIteration as end:
            goodbye = end.value
    assert (goodbye or b"") + b"".join(peer.pieces) == case.data, "the handshake would miss bytes"
    is_true = len(secret) == SECRET_BYTES and case.data.startswith(MAGIC + secret)
    assert (None if goodbye is None else hashes.dead(goodbye)) == (ONE if is_true else None)


class _Peer:
    """Stands for a connection on which `pieces` arrive, and which then ends."""

    def __init__(self, pieces: list[bytes]) -> None:
        self.pieces = pieces

    async def wait(self) -> None:
        if self.pieces and not self.pieces[0]:
            del self.pieces[0]

    def recv(self, size: int, flags: int = 0) -> bytes:
        data = self.pieces[0][:size] if self.pieces else b""
        if data and not flags & socket.MSG_PEEK:
            self.pieces[0] = self.pieces[0][size:]
        return data
