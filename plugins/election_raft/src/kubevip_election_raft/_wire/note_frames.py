"""Encodes and decodes the frames that copy notes from one member to another. Does no I/O.

*Notes* are sets of short records, by topic, that members share outside the raft log, such as lists of open connections.
Each frame adds records to a topic, or removes records from it.

A frame has a two-byte length, one byte that says whether it adds, and then short strings: the topic, and its records.
Each string starts with a one-byte length. A frame without any strings is a keep-alive.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice

from kubevip import Notes
from kubevip_election_raft._wire.codec import FrameError

#: The maximum number of records in a frame. Each side handles that many in a tenth of a millisecond.
RECORDS_PER_FRAME = 500
MAX_TOPICS = 8
SIGN_OF_LIFE = b"\0\1\0"


def encode_changes(topic: str, records: Iterable[bytes], *, is_added: bool) -> Iterator[bytes]:
    """Yield the frames that add or remove `records`. Records that are too long are skipped."""
    left = (it for it in records if len(it) <= Notes.LONGEST_RECORD)
    while some := [*islice(left, RECORDS_PER_FRAME)]:
        body = b"".join([b"%c%b" % (len(it), it) for it in (topic.encode(), *some)])
        yield b"%b%c%b" % ((1 + len(body)).to_bytes(2, "big"), is_added, body)


class NoteDecoder:
    """Keeps a copy of one sender's records in `topics`. It cannot be used again after a FrameError."""

    def __init__(self) -> None:
        self.topics: dict[str, set[bytes]] = {}
        self._rest = b""

    def feed(self, data: bytes) -> None:
        """Apply the frames that `data` completes.

        :raises FrameError: for a frame that is malformed, or goes beyond a limit.
        """
        data = self._rest + data
        while len(data) >= (end := 2 + int.from_bytes(data[:2], "big")):
            self._apply(data[2:end])
            data = data[end:]
        self._rest = data

    def _apply(self, frame: bytes) -> None:
        strings = list[bytes]()
        at = 1
        while at < len(frame) and (length := frame[at]) <= Notes.LONGEST_RECORD:
            strings.append(frame[at + 1 : at + 1 + length])
            at += 1 + length
        if at != len(frame):
            raise FrameError("a malformed frame of notes")
        if strings:
            records = self.topics.setdefault(strings[0].decode(errors="replace"), set())
            if frame[0]:
                records.update(strings[1:])
            else:
                records.difference_update(strings[1:])
            if len(records) > Notes.MOST_RECORDS or len(self.topics) > MAX_TOPICS:
                raise FrameError(f"more notes than {Notes.MOST_RECORDS} in each of {MAX_TOPICS} topics")
