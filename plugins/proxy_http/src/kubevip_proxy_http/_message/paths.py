"""Normalizes paths, both as RFC 3986 defines it and as lenient servers interpret them.

Routing compares both forms. Otherwise a client could bypass a route's `sourceRanges` with a path such as
`/public/..;/admin`, which the proxy and the backend would read differently.
"""

from __future__ import annotations

import re
from urllib.parse import quote, unquote_to_bytes

#: Matches a path that has another spelling, or that some servers read as another path.
has_other_spellings = re.compile(rb"[^0-9A-Za-z/._~:@!$&'()*+,=-]|/[./]").search

_escapes = re.compile(rb"%[0-9A-Fa-f]{2}").sub
_is_unreserved = re.compile(rb"[0-9A-Za-z._~-]").fullmatch  # RFC 3986 2.3
_parameters = re.compile(rb";[^/]*").sub
_separators = re.compile(rb"[/\\]+").sub


def encode_path(path: str) -> bytes:
    """Return a configured path as a request has it."""
    return quote(path, safe="/%:@!$&'()*+,;=", errors="replace").encode()


def is_below(path: bytes, top: bytes) -> bool:
    """Return whether `path` is `top`, which has no last slash, or a path below it."""
    return path.startswith(top) and path[len(top) : len(top) + 1] in (b"", b"/")


def normalize_escapes(text: bytes) -> bytes:
    """Decode the escapes of unreserved characters, and write all others in upper case (RFC 3986 6.2.2.1, 6.2.2.2)."""

    def spell(escape: re.Match[bytes]) -> bytes:
        character = bytes((int(escape[0][1:], 16),))
        return character if _is_unreserved(character) else escape[0].upper()

    return _escapes(spell, text)


def remove_dot_segments(path: bytes) -> bytes:
    """Resolve "." and ".." (RFC 3986 5.2.4), escaped ones too; all other segments keep their spelling."""
    kept: list[bytes] = []
    dots = b""
    for segment in path.split(b"/")[1:]:
        dots = segment.lower().replace(b"%2e", b".")
        if dots == b"..":
            del kept[-1:]
        elif dots != b".":
            kept.append(segment)
    if dots in (b".", b".."):
        kept.append(b"")
    return b"/" + b"/".join(kept)


def read_loosely(path: bytes) -> bytes:
    """Return `path` as lenient servers read it before they resolve dots.

    nginx decodes "%2F" and merges slashes, Tomcat drops ";parameters", IIS takes a backslash for a slash.
    """
    return _separators(b"/", _parameters(b"", unquote_to_bytes(path)))
