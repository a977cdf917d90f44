"""Rewrites the head of a response from a careless server, such as a device or a CGI script, in the usual syntax.

Only deviations that have one possible meaning are rewritten. The result goes through the strict parser, which refuses
all others. Requests are never rewritten like this, because a proxy in front of kubevip may have read them differently.
"""

from __future__ import annotations

import re

_split_lines = re.compile(rb"\r?\n").split
_split_words = re.compile(rb"[ \t]+").split
_BLANKS = b" \t"


def normalize_head(head: bytes) -> bytes:
    """Return a response head in the usual syntax. Both forms include the empty line at the end."""
    status_line, *lines = _split_lines(head.lstrip(b"\r\n"))  # RFC 9112 2.2
    result = [b" ".join(_split_words(status_line, 2))]  # RFC 9112 4
    lengths: set[bytes] = set()
    for line in _unfold(lines[:-2]):
        name, colon, value = line.partition(b":")
        name = name.rstrip(_BLANKS)  # RFC 9112 5.1
        if name.lower() == b"content-length":
            lengths.update(it.strip(_BLANKS) for it in value.split(b","))  # RFC 9110 8.6
        elif not _is_meaningless(name.lower(), value.strip(_BLANKS).lower()):
            result.append(name + colon + value)
    result += [b"Content-Length: " + it for it in lengths]
    return b"\r\n".join(result) + b"\r\n\r\n"


def _unfold(lines: list[bytes]) -> list[bytes]:
    """Join each line that begins with white space to the header before it (RFC 9112 5.2)."""
    headers: list[list[bytes]] = []
    for line in lines:
        if headers and line.startswith((b" ", b"\t")):
            headers[-1].append(line.lstrip(_BLANKS))
        else:
            headers.append([line])
    return [b" ".join(parts) for parts in headers]


def _is_meaningless(name: bytes, value: bytes) -> bool:
    """Return whether a header says nothing in a response. "identity" is RFC 2616's name for no encoding."""
    return name == b"host" or (name, value) == (b"transfer-encoding", b"identity")
