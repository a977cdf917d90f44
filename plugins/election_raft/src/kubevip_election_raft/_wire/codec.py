"""Encodes messages as frames, and decodes untrusted bytes into messages.

A frame is a four-byte length (big endian) followed by a JSON object. The first message of each kind on a connection has
these keys:

- `v`: the protocol version; `c`: the cluster; `e`: the epoch, omitted if it is 0.
- `s`, `i` and `b`: the sender's name, incarnation and disk id.
- `k`: the kind of message; `m`: its fields; `r`: its round, if the kind has one. `r` always comes last.

Each further message of that kind has only `k`, `d` (the changed fields, if any; see `changes`) and `r`. Long lists are
packed (see `_serialization`). That is version 3. Greetings use version 1, which has neither changes nor packed lists.
Its frames are a subset of those of version 3, so one decoder reads both.

A frame above the length limit is refused before it is buffered. Unknown fields are ignored, so that later versions can
add fields. Any other invalid frame raises FrameError, and no other exception.

A *round* is the sequence number of a heartbeat. An idle member repeats the same messages with only a new round, so a
typical frame is `{"k":"AppendEntries","r":42}`, and both sides cache the rest. The *disk id* identifies the sender's
installation.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any, NamedTuple, get_args

import attrs
from attrs import evolve, field, frozen

from kubevip_election_raft._consensus.values.entries import COUNT, HIGHEST_COUNT, LEFT_OUT_WHEN_EMPTY
from kubevip_election_raft._consensus.values.messages import Introduction, Message, Process
from kubevip_election_raft._serialization import ShapeError, parse, parse_dict, parse_name, to_json, write_fields
from kubevip_election_raft._wire.changes import changes_between, read_changes

#: The supported protocol versions, oldest first, which allow rolling upgrades. Members greet each other in the oldest
#: version, announce their newest, and continue in the newest version that both support.
VERSIONS = (1, 3)

#: The largest frame from a member. It has room for the placements of the maximum number of groups, with long names.
LARGEST_FRAME_BYTES = 2 * 1024 * 1024

_LONGEST_ROUND = 18  # the digits of 2^53 and the closing brace, plus room for a number that a validator refuses

#: The largest frame before the sender's greeting is checked; many times the size of a greeting.
LARGEST_GREETING_BYTES = 16 * 1024


class FrameError(ValueError):
    """Bytes that are not a frame of this protocol; the message names the fault."""


@frozen(kw_only=True)
class Hello:
    """First frame of a connection, from the member that opened it: names the receiver, and describes the sender.

    `software` is the sender's release. `introduction` lists the members that the sender knows. `newest` is
    its newest protocol version. With `has_notes` the connection carries no raft messages, but notes: data that members
    copy to each other outside the raft log (see `notes`).
    """

    to: str
    newest: int = field(default=1, validator=COUNT)
    software: str = ""
    introduction: Introduction | None = None
    has_notes: bool = field(default=False, metadata=LEFT_OUT_WHEN_EMPTY)


@frozen(kw_only=True)
class Welcome:
    """The response to a `Hello`. `refusal` is empty if the connection is accepted.

    `takes_notes` says whether the sender supports connections for notes. The other fields are as in `Hello`.
    """

    refusal: str = ""
    newest: int = field(default=1, validator=COUNT)
    software: str = ""
    introduction: Introduction | None = None
    takes_notes: bool = field(default=False, metadata=LEFT_OUT_WHEN_EMPTY)


@frozen(kw_only=True)
class Ping:
    """Keep-alive; also the first message after the greeting.

    `config` names the sender's configuration, for people. `secret_hash`: see `death_notices`. `unfit`, `drained` and
    `running`: see `_membership.gossip`.
    """

    config: str = ""
    secret_hash: str = ""
    unfit: tuple[str, ...] = field(default=(), metadata=LEFT_OUT_WHEN_EMPTY)
    drained: tuple[str, ...] = field(default=(), metadata=LEFT_OUT_WHEN_EMPTY)
    running: tuple[Process, ...] = field(default=(), metadata=LEFT_OUT_WHEN_EMPTY)


Payload = Message | Hello | Welcome | Ping


class Frame(NamedTuple):
    """A message with the fields of its envelope."""

    cluster: str
    sender: Process
    message: Payload
    epoch: int = 0


class Envelope:
    """Encodes the frames of one sender. The header that all frames share is encoded only once."""

    version = 3
    _packs = True

    def __init__(self, *, cluster: str, sender: Process, epoch: int = 0) -> None:
        fields = {"v": self.version, "c": cluster, "s": sender.name, "i": sender.incarnation, "b": sender.disk_id}
        if epoch:
            fields["e"] = epoch
        self._head = to_json(fields)[:-1]
        self._cached: dict[type, tuple[object, bytes]] = {}  # by kind, the fields sent last, and their bytes
        self._changed: dict[type, tuple[Payload, Payload, bytes]] = {}  # by kind: the last two messages, their changes

    def enclose(self, message: Payload) -> bytes:
        """Return the bytes of a frame with `message`."""
        kind = type(message)
        fields = _FIELDS_OF[kind](message)
        cached = self._cached.get(kind)
        if cached is None or cached[0] != fields:
            cached = self._cached[kind] = fields, self._write(message)
        return _close(cached[1], message)

    def enclose_changes(self, before: Payload, message: Payload) -> bytes:
        """Return the bytes of a frame with `message`, for a peer whose last message of that kind was `before`."""
        kind = type(message)
        if before is message or _FIELDS_OF[kind](before) == _FIELDS_OF[kind](message):
            return _close(_REPEATED[kind], message)
        changed = self._changed.get(kind)
        if changed is None or changed[0] is not before or changed[1] is not message:  # else encoded for another peer
            text = changes_between(before, message)
            changed = self._changed[kind] = before, message, b'%b,"d":%b' % (_REPEATED[kind], text.encode())
        return _close(changed[2], message)

    def _write(self, message: Payload) -> bytes:
        """Return the start of the frame, up to but excluding the round."""
        fields = write_fields(message, without="round", packs=self._packs)
        return f'{self._head},"k":"{type(message).__name__}","m":{fields}'.encode()


class GreetingEnvelope(Envelope):
    """Encodes frames in version 1, in which members greet each other before they know a newer common version."""

    version = 1
    _packs = False

    def enclose_changes(self, before: Payload, message: Payload) -> bytes:
        """Return the bytes of a frame with the whole `message`."""
        return self.enclose(message)


def _close(text: bytes, message: Payload) -> bytes:
    """Return a frame that begins with `text`: its length before it, and the round of `message` at its end."""
    round_ = getattr(message, "round", None)
    end = b"}" if round_ is None else b',"r":%d}' % round_
    return (len(text) + len(end)).to_bytes(4, "big") + text + end


class Decoder:
    """Splits a stream of bytes into frames. It cannot be used again after a FrameError.

    `limit` is the maximum frame length in bytes; it may be raised once the sender is known. `versions` are the accepted
    protocol versions.
    """

    def __init__(self, limit: int = LARGEST_FRAME_BYTES, *, versions: tuple[int, ...] = VERSIONS) -> None:
        self.limit = limit
        self._versions = versions
        self._rest = b""
        self._last: dict[type[Any], Frame] = {}  # by kind of message

    def feed(self, data: bytes) -> list[Frame]:
        """Return the frames that `data` completes.

        :raises FrameError: for anything that is not a frame.
        """
        data = self._rest + data
        frames: list[Frame] = []
        start = 0
        while len(data) - start >= 4:
            length = int.from_bytes(data[start : start + 4], "big")
            if length > self.limit:
                raise FrameError(f"a frame of {length} bytes; at most {self.limit} are taken")
            end = start + 4 + length
            if len(data) < end:
                break
            frames.append(self._decode(data[start + 4 : end]))
            start = end
        self._rest = data[start:]
        return frames

    def _decode(self, body: bytes) -> Frame:
        text, round_ = _without_round(body)
        kind = _KIND_REPEATED.get(text)
        changes = dict[str, Any]()
        try:
            if kind is None and not text.startswith(_CHANGED):
                frame = _read(text, self._versions)
            else:
                fields: dict[str, Any] = _parse_json(text) if kind is None else {}
                kind = kind or _kind_of(fields.get("k"))
                if kind not in self._last:
                    raise FrameError(f"changes of a {kind.__name__} that was never sent")
                frame = self._last[kind]
                changes = read_changes(frame.message, fields["d"]) if "d" in fields else {}
        except ShapeError as error:
            raise FrameError(*error.args) from None
        except RecursionError:  # comparing or printing a value may need more stack than parsing it did
            raise FrameError("a value is nested too deeply") from None
        frame = self._last[type(frame.message)] = _complete(frame, changes, round_)
        return frame


def _complete(frame: Frame, changes: dict[str, Any], round_: int | None) -> Frame:
    """Return `frame` with changed fields, and with its round if messages of its kind have one.

    :raises FrameError: when the round is missing, or a field is out of range.
    """
    cluster, sender, message, epoch = frame
    if hasattr(message, "round"):
        if round_ is None:
            raise FrameError(f"{type(message).__name__}: round is missing")
        changes["round"] = round_
    try:
        return Frame(cluster, sender, evolve(message, **changes), epoch)
    except ValueError as error:  # of a validator
        raise FrameError(f"{type(message).__name__}: {error}") from None


def _without_round(body: bytes) -> tuple[bytes, int | None]:
    """Split the round off the end of a frame. Return the remaining JSON, and the round or None.

    The search cannot match anything else: a quotation mark inside a JSON string is escaped, and a number in a nested
    object is followed by more than one closing brace.
    """
    text, mark, end = body.rpartition(b',"r":')
    if mark and end[-1:] == b"}" and len(end) <= _LONGEST_ROUND and end[:-1].isdigit():
        return text + b"}", int(end[:-1])
    return body, None


def _read(text: bytes, versions: tuple[int, ...]) -> Frame:
    """Return a whole frame, with the round 0 if its message has one.

    :raises FrameError: when `text` is no JSON, or of an unknown kind.
    :raises ShapeError: when a field is wrong.
    """
    envelope = parse_dict(_parse_json(text), "frame")
    if envelope.get("v") not in versions or isinstance(envelope.get("v"), bool):
        understood = " and ".join(map(str, versions))
        raise ShapeError(f"protocol version {str(envelope.get('v'))[:20]}; this member understands {understood}")
    kind = _kind_of(envelope.get("k"))
    epoch = envelope.get("e", 0)
    if type(epoch) is not int or not 0 <= epoch <= HIGHEST_COUNT:
        raise ShapeError("expected an epoch")
    sender = parse(
        Process, {"name": envelope.get("s"), "incarnation": envelope.get("i"), "birth": envelope.get("b", 0)}
    )
    message = parse(kind, parse_dict(envelope.get("m"), kind.__name__) | {"round": 0})
    return Frame(parse_name(envelope.get("c")), sender, message, epoch)


def _parse_json(text: bytes) -> Any:
    """Return the JSON value of a frame, which can be of any shape.

    :raises FrameError: when it is no JSON.
    """
    try:
        return _JSON_READER.decode(text.decode())
    except (ValueError, RecursionError) as error:  # not UTF-8, not JSON, a number of thousands of digits, nested deep
        raise FrameError(f"not JSON: {error}") from None


def _kind_of(name: object) -> type[Any]:
    kind = _CLASS_OF.get(name) if isinstance(name, str) else None
    if kind is None:
        raise FrameError(f"unknown kind of message {str(name)[:40]!r}")
    return kind


def _refuse_constant(text: str) -> object:
    raise FrameError(f"{text} is not a number here")


# Made once: json.loads would make a new one for each frame.
_JSON_READER = json.JSONDecoder(parse_constant=_refuse_constant)

_CLASS_OF: Mapping[str, type[Any]] = {cls.__name__: cls for cls in get_args(Payload)}


def _fields_but_round(cls: type[Any]) -> Callable[[Any], object]:
    """Return a function that reads all fields of a message of `cls` but its round, in one call."""
    names = [field.name for field in attrs.fields(cls) if field.name != "round"]
    return attrgetter(*names) if names else type


_FIELDS_OF = {cls: _fields_but_round(cls) for cls in get_args(Payload)}

#: The start of a frame of changes; and by kind, such a frame without any change.
_CHANGED = b'{"k":'
_REPEATED: Mapping[type[Any], bytes] = {cls: b'{"k":"%b"' % name.encode() for name, cls in _CLASS_OF.items()}
_KIND_REPEATED: Mapping[bytes, type[Any]] = {text + b"}": cls for cls, text in _REPEATED.items()}
