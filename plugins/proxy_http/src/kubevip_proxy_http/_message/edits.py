"""Sets and removes fields of a head, as `requestHeaders` and `responseHeaders` say."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


class FieldEdits:
    """Replaces the fields of `values`, and leaves out those of `removed`.

    Case does not count in a name, and "_" counts as "-": CGI and WSGI read both spellings as one field.
    """

    __slots__ = ("_added", "_old")

    def __init__(self, values: Mapping[str, str], removed: Iterable[str]) -> None:
        names = ("[-_]".join(map(re.escape, re.split("[-_]", name))) for name in (*values, *removed))
        self._old = re.compile(rf"(?i)\r\n(?:{'|'.join(names)}):[^\r]*".encode())
        self._added = "".join(f"\r\n{name}: {value}" for name, value in values.items()).encode()

    def apply(self, lines: bytes) -> bytes:
        """Return the edited field lines; each line has the CRLF before it."""
        return self._old.sub(b"", lines) + self._added
