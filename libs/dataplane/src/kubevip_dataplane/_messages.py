"""The messages between the control process and a worker (a child that relays traffic).

Each message is a JSON object, preceded by its length as four bytes in network order. The key `do` has the type of the
message, and `id` names the listener or health check that the message is about.

The order on a connection is kept; only the messages that say so are acknowledged. Times are durations in seconds.

====================  ==================================================================================
control -> worker
`open`                id, backends, options; one listening socket comes along (SCM_RIGHTS)
`watch`               id, backends, check: run that health check; one worker does it for all
`backends`            id, backends, drain: for new connections; those to removed backends may stay open for `drain`
`update`              id, changed, removed, drain: as `backends`, with only the backends that are new or differ, and the
                      keys of the removed ones. New backends come last, unless `order` lists all keys
`edit`                id, options, and the fields of `backends`: both apply at once, and no connection ends
`close`               id, drain: stop listening, and end connections after `drain`. A second `close` moves that end.
                      With keepsIdle, an idle HTTP connection stays open for one more request
`file`                key, items, isLast: a part of the content of some files, as `_file_transfer.py` describes it. The
                      `pem` of later options lists such keys
`forget_files`        keys: no further options will list them
`ping`                no fields: the worker has to answer
worker -> control
`health`              id, connections, waiting, down ({key: reason}), problem, and since it was opened accepted
                      (connections), connectErrors and traffic ({key: [connections, accepted, bytes]}); on changes, at
                      most one a second. The optional lastError is logged when it changes
`checked`             id, found ({key: reason, "" if it passed}), problem: the results of a `watch` that have changed
`closed`              id: nothing listens and nothing is relayed any more
`pong`                no fields: the answer to `ping`. A worker also sends it while commands keep it busy
====================  ==================================================================================

A backend is `{key, host, port, weight, isBackup, name, isEncrypted, illness, isUnchecked}`. `key` is opaque, `host` is
a literal address if the weight is above 0, and `name` is the host as it was configured. `illness` says why the backend
failed its health check. A backend of weight 0, or with an illness, gets no new connections and keeps its open ones.
`isUnchecked` marks a backend whose first check is under way; a client that has no other backend waits for the result.
"""

from __future__ import annotations

import json
import struct
from typing import Any, cast

#: Longest message that is accepted; 4,000 backends take about 400 KiB.
LIMIT_BYTES = 16 << 20

_LENGTH = struct.Struct("!I")

#: Any: a JSON value; each reader knows the shape of its messages from the table above.
Message = dict[str, Any]


class MessageError(ValueError):
    """The received bytes are no message; the rest of the stream is unreadable."""


def encode(message: Message) -> bytes:
    """Return the bytes of `message`.

    :raises MessageError: when it is longer than `LIMIT_BYTES`.
    """
    body = json.dumps(message, separators=(",", ":")).encode()
    if len(body) > LIMIT_BYTES:
        raise MessageError(f"a message of {len(body)} bytes is longer than {LIMIT_BYTES}")
    return _LENGTH.pack(len(body)) + body


class Decoder:
    """Cuts a stream of bytes into messages; holds at most one incomplete message.

    :param rest: the start of a message that arrived earlier.
    """

    def __init__(self, rest: bytes = b"") -> None:
        self._rest = bytearray(rest)

    @property
    def rest(self) -> bytes:
        """The bytes received so far of an incomplete message."""
        return bytes(self._rest)

    def feed(self, data: bytes) -> list[Message]:
        """Return the messages that are complete with `data`.

        :raises MessageError: when the stream does not hold messages.
        """
        self._rest += data
        messages: list[Message] = []
        start = 0
        while len(self._rest) - start >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(self._rest, start)
            if length > LIMIT_BYTES:
                raise MessageError(f"a message of {length} bytes is longer than {LIMIT_BYTES}")
            end = start + _LENGTH.size + length
            if len(self._rest) < end:
                break
            messages.append(_parse(bytes(self._rest[start + _LENGTH.size : end])))
            start = end
        del self._rest[:start]
        return messages


def _parse(body: bytes) -> Message:
    try:
        message: Any = json.loads(body)
    except (ValueError, RecursionError) as error:
        raise MessageError(f"not JSON: {error}") from error
    if not isinstance(message, dict) or not isinstance(cast("Message", message).get("do"), str):
        raise MessageError('not an object with "do"')
    return cast("Message", message)
