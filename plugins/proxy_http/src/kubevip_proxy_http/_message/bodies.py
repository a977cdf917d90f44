"""Parses an HTTP body in chunked encoding while it is relayed, to validate it and to find its end (RFC 9112 7).

Each chunk is a line with its size, the data, and CRLF. A chunk of size 0, followed by optional trailer fields, ends the
body. A connection passes each piece that it receives to `Chunks.cut`, and forwards the result.
"""

from __future__ import annotations

import re
from functools import cache

from kubevip_proxy_http._message.grammar import FIELDS, TOKEN, Refused, find_empty_line

#: The maximum size of a chunk's first line, and of all trailer fields.
MAX_CHUNK_LINE_BYTES = 1 << 10
MAX_TRAILER_BYTES = 8 << 10

#: The last chunk, without trailers.
_USUAL_END = b"0\r\n\r\n"

_QUOTED = rb'"(?:[\t !#-\[\]-~\x80-\xff]|\\[\t -~\x80-\xff])*"'  # RFC 9110 5.6.4

#: The first line of a chunk (RFC 9112 7.1.1), and the spelling of it that all parsers read alike.
_legal_line = re.compile(
    rb"([0-9A-Fa-f]+)(?:[ \t]*;[ \t]*%b(?:[ \t]*=[ \t]*(?:%b|%b))?)*\r\n" % (TOKEN, TOKEN, _QUOTED)
).match
_usual_line = re.compile(rb'([0-9A-Fa-f]{1,15})(?:;%b(?:=(?:%b|"[\t !#-\[\]-~]*"))?)*\r\n' % (TOKEN, TOKEN)).match
#: Careless servers pad the size with blanks, or end the line with LF alone.
_careless_line = re.compile(rb"([0-9A-Fa-f]+)[ \t]*\r?\n").match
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
    :param is_response: also accept padded sizes, and LF alone for CRLF. Both are forwarded in the usual syntax.
    """

    __slots__ = ("_is_behind_data", "_is_payload", "_is_response", "_left", "is_complete")

    def __init__(self, *, is_payload: bool = False, is_response: bool = False) -> None:
        self._is_response = is_response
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
        while at < size and not self.is_complete:
            if self._left:
                end = at + self._left
                if self._is_payload:
                    pieces.append(data[at:end])
                elif end + len(b"\r\n" + _USUAL_END) < size:  # more than the end of the body follows
                    end = _skip_small_chunks(data, end)
                at = min(end, size)
                self._left = end - at
                self._is_behind_data = not self._left
                continue

            if self._is_behind_data:
                end, replacement = self._read_end_of_data(data, at)
            else:
                end, replacement = self._read_size(data, at)
            if end == at:
                break
            if replacement and not self._is_payload:
                pieces += (data[unchanged_from:at], replacement)
                unchanged_from = end
            at = end
        if not self._is_payload:
            pieces.append(data[unchanged_from:at])
        return b"".join(pieces), data[at:]

    def _read_end_of_data(self, data: bytes, at: int) -> tuple[int, bytes]:
        """Read the line end after a chunk's data. The result is like that of `_read_size`."""
        if data.startswith(b"\r\n", at):
            self._is_behind_data = False
            return at + 2, b""
        if self._is_response and data.startswith(b"\n", at):
            self._is_behind_data = False
            return at + 1, b"\r\n"
        if len(data) - at < 2:
            return at, b""
        raise Refused(400, "a chunk that is longer than it says")

    def _read_size(self, data: bytes, at: int) -> tuple[int, bytes]:
        """Read the first line of a chunk, and after the last chunk also the trailers.

        Return where they end, which is `at` while they are incomplete, and the bytes to forward instead, if any.
        """
        if data.startswith(_USUAL_END, at):
            self.is_complete = True
            return at + len(_USUAL_END), b""
        line_end = data.find(b"\n", at, at + MAX_CHUNK_LINE_BYTES) + 1
        usual = _usual_line(data, at, line_end)
        line = usual or _legal_line(data, at, line_end)
        if line is None and self._is_response:
            line = _careless_line(data, at, line_end)
        if line is None:
            _check_line(data, at)
            return at, b""
        self._left = int(line[1], 16)
        if self._left >> 60:  # it may overflow a recipient's 64 bits
            raise Refused(400, "a chunk that is too long")
        if self._left:
            return line_end, b"" if usual else b"%x\r\n" % self._left

        end = find_empty_line(data, line_end - 1)
        if (len(data) if end is None else end.start()) - line_end > MAX_TRAILER_BYTES:
            raise Refused(431, f"trailer fields of more than {MAX_TRAILER_BYTES} bytes")
        if end is None:
            return at, b""
        trailers = b"\r\n" + data[line_end : end.end()]
        if self._is_response:
            trailers = trailers.replace(b"\r\n", b"\n").replace(b"\n", b"\r\n")
        if _trailers(trailers) is None or _is_forbidden(trailers):
            raise Refused(400, "trailer fields that are not well formed, or not allowed there")
        self.is_complete = True
        return end.end(), (usual[0].removesuffix(b"\r\n") if usual else b"0") + trailers


def _skip_small_chunks(data: bytes, end: int) -> int:
    """Skip small chunks in the usual syntax, from the `end` of one chunk's data on.

    Return where the data of the last one end, which may be beyond `data`.
    """
    find_step = _list_steps().get
    # The size has two digits, three, or one.
    while step := find_step(data[end : end + 6]) or find_step(data[end : end + 7]) or find_step(data[end : end + 5]):
        end += step
    return end


@cache
def _list_steps() -> dict[bytes, int]:
    """Map the bytes between the data of two chunks to the distance from the end of one to the end of the other.

    Looking them up is several times cheaper than matching them and converting the size.
    """
    sizes = {form % size: size for form in (b"\r\n%x\r\n", b"\r\n%X\r\n") for size in range(1, 0x1000)}
    return {between: len(between) + size for between, size in sizes.items()}


def _check_line(data: bytes, at: int) -> None:
    """Refuse the line at `at` unless its end is still to come."""
    end = data.find(b"\n", at)
    if end >= 0 or len(data) - at > MAX_CHUNK_LINE_BYTES:
        raise Refused(400, "a chunk whose first line is not well formed")
