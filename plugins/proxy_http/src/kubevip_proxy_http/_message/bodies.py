"""Parses an HTTP body in chunked encoding while it is relayed, to validate it and to find its end (RFC 9112 7).

Each chunk is a line with its size, the data, and CRLF. A chunk of size 0, followed by optional trailer fields, ends the
body. A connection passes each piece that it receives to `Chunks.cut`, and forwards the result.
"""

from __future__ import annotations

import re

from kubevip_proxy_http._message.grammar import FIELDS, TOKEN, Refused

#: The maximum size of a chunk's first line, and of all trailer fields.
MAX_CHUNK_LINE_BYTES = 1 << 10
MAX_TRAILER_BYTES = 8 << 10

_QUOTED = rb'"(?:[\t !#-\[\]-~\x80-\xff]|\\[\t -~\x80-\xff])*"'  # RFC 9110 5.6.4

#: The first line of a chunk (RFC 9112 7.1.1), and the spelling of it that all parsers read alike.
_legal_line = re.compile(
    rb"([0-9A-Fa-f]+)(?:[ \t]*;[ \t]*%b(?:[ \t]*=[ \t]*(?:%b|%b))?)*\r\n" % (TOKEN, TOKEN, _QUOTED)
).match
_usual_line = re.compile(rb'([0-9A-Fa-f]{1,15})(?:;%b(?:=(?:%b|"[\t !#-\[\]-~]*"))?)*\r\n' % (TOKEN, TOKEN)).match
_trailers = re.compile(FIELDS + rb"\r\n\r\n").fullmatch
_is_forbidden = re.compile(
    rb"(?i)\r\n(?:content-length|transfer-encoding|host|connection|trailer|te|authorization|content-encoding"
    rb"|content-type|content-range|cookie|set-cookie|forwarded|x[-_]forwarded[-_][a-z]+):"
).search


class Chunks:
    """Follows a chunked body from chunk to chunk; the body is passed on as it comes.

    Only validated bytes are forwarded, so an incomplete line is held back until it ends. A chunk line with unusual
    syntax is forwarded as just its size.

    :param is_payload: forward only the data of the chunks, for a client that does not support chunked encoding.
    """

    __slots__ = ("_is_behind_data", "_is_payload", "_left", "is_complete")

    def __init__(self, *, is_payload: bool = False) -> None:
        self._is_payload = is_payload
        self._left = 0  # the bytes of the current chunk's data that are still to come
        self._is_behind_data = False  # at the CRLF that ends the data
        self.is_complete = False

    def cut(self, data: bytes) -> tuple[bytes, bytes]:
        """Return the part of `data` to forward, and the rest, which the caller must pass again with the next bytes.

        When `is_complete`, the rest belongs to the next message instead.

        :raises Refused: when a chunk is not well formed.
        """
        pieces: list[bytes] = []
        unchanged_from = 0  # the start of the bytes that are forwarded as they came
        at = 0
        size = len(data)
        while at < size:
            if self._left:
                step = min(self._left, size - at)
                if self._is_payload:
                    pieces.append(data[at : at + step])
                self._left -= step
                at += step
                self._is_behind_data = not self._left
                continue
            if self._is_behind_data:
                if size - at < 2:
                    break
                if data[at : at + 2] != b"\r\n":
                    raise Refused(400, "a chunk that is longer than it says")
                self._is_behind_data = False
                at += 2
                continue

            # The line with the size of the next chunk.
            line_end = data.find(b"\n", at, at + MAX_CHUNK_LINE_BYTES) + 1
            usual = _usual_line(data, at, line_end)
            line = usual or _legal_line(data, at, line_end)
            if line is None:
                _check_line(data, at)
                break
            self._left = int(line[1], 16)
            end = line_end if self._left else _end_of_trailers(data, line_end)
            if end is None:
                break
            if usual is None:
                if self._left >> 60:  # it may overflow a recipient's 64 bits
                    raise Refused(400, "a chunk that is too long")
                if not self._is_payload:
                    pieces += (data[unchanged_from:at], b"%x\r\n" % self._left)
                    unchanged_from = line_end
            at = end
            if not self._left:
                self.is_complete = True
                break
        if not self._is_payload:
            pieces.append(data[unchanged_from:at])
        return b"".join(pieces), data[at:]


def _check_line(data: bytes, at: int) -> None:
    """Refuse the line at `at` unless its end is still to come."""
    end = data.find(b"\n", at)
    if end >= 0 or len(data) - at > MAX_CHUNK_LINE_BYTES:
        raise Refused(400, "a chunk whose first line is not well formed")


def _end_of_trailers(data: bytes, start: int) -> int | None:
    """Return where the trailer section that begins at `start` ends; None while it is incomplete."""
    begin = start - 2  # with the CRLF of the line before, as fields have it
    end = data.find(b"\r\n\r\n", begin)
    if end < 0 or end - begin > MAX_TRAILER_BYTES:
        if len(data) - begin > MAX_TRAILER_BYTES:
            raise Refused(431, f"trailer fields of more than {MAX_TRAILER_BYTES} bytes")
        return None
    section = data[begin : end + 4]
    if _trailers(section) is None or _is_forbidden(section):
        raise Refused(400, "trailer fields that are not well formed, or not allowed there")
    return end + 4
