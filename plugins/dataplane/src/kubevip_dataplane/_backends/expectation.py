"""Judges a backend's answer to a health check. Pure."""

from __future__ import annotations

import re
from typing import NamedTuple

_status_line = re.compile(rb"HTTP/1\.[01] ([1-5][0-9][0-9])[ \r]").match
_is_chunked = re.compile(rb"(?i)\r\ntransfer-encoding:[ \t]*chunked").search
_chunk_line = re.compile(rb"([0-9A-Fa-f]{1,8})(?:[ \t;][^\n]*|\r)\n").match


class Expectation(NamedTuple):
    """A good answer contains `text`; in HTTP its body does, and it has `status` (None: any of 200 to 399)."""

    is_http: bool
    status: int | None
    text: bytes

    @property
    def needs_answer(self) -> bool:
        """Whether the backend has to send an answer."""
        return self.is_http or bool(self.text)

    def judge(self, answer: bytes, *, is_complete: bool) -> str | None:
        """Return "" for a good answer, else its fault; None when that depends on bytes still to come."""
        if not answer:
            return "it ended the connection without an answer" if is_complete else None
        if self.is_http:
            while (line := _status_line(answer)) is not None and line[1] < b"200":  # interim, RFC 9110 15.2
                answer = answer.partition(b"\r\n\r\n")[2]
            if line is None:
                return "it does not answer in HTTP/1.1" if is_complete or b"\n" in answer else None
            status = int(line[1])
            if not (status < 400 if self.status is None else status == self.status):
                return f"it answered {status}"
            answer = _body_of(answer) if self.text else b""
        if self.text in answer:
            return ""
        return f"its answer lacks {repr(self.text[:80])[1:]}" if is_complete else None


def _body_of(response: bytes) -> bytes:
    """Return as much of the body as `response` has, without the framing of chunks."""
    head, _, body = response.partition(b"\r\n\r\n")
    if not _is_chunked(head):
        return body
    pieces: list[bytes] = []
    start = 0
    while (line := _chunk_line(body, start)) is not None and (size := int(line[1], 16)):
        pieces.append(body[line.end() : line.end() + size])
        start = line.end() + size + 2
    return b"".join(pieces)
