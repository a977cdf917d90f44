"""Decodes a Kubernetes list response one object at a time, so that other tasks can run in between.

The JSON library cannot pause while it decodes: 500 objects of 5 KB would block the event loop for 30 ms. So this module
parses the outer object and its array `items` itself, and uses the library for each single value. The decoded objects
are also never all in memory. No I/O.
"""

from __future__ import annotations

import re
from json import JSONDecoder
from typing import TYPE_CHECKING

from kubevip_k8s._errors import BadAnswer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

#: Decoding and processing this much text takes about a millisecond. A slice has at least one object.
SLICE_CHARACTERS = 2**15

_SPACE = re.compile(r"[ \t\n\r]*")


class Listing:
    """An incremental decoder of one response. At the end, `rest` has the list's fields other than `items`.

    :param what: names the request in errors.
    """

    def __init__(self, what: str, text: bytes) -> None:
        self.rest: dict[str, object] = {}
        self._what = what
        self._text = text.decode(errors="replace")
        self._raw_decode = JSONDecoder().raw_decode
        self._move_to(0)
        self._items = self._read_items()

    def decode(self, each: Callable[[object], None]) -> bool:
        """Decode the next slice and pass its items to `each`; return whether there is more.

        :raises BadAnswer: the text is no JSON object.
        """
        end = self._position + SLICE_CHARACTERS
        for item in self._items:
            each(item)
            if self._position >= end:
                return True
        return False

    def _read_items(self) -> Iterator[object]:
        for _ in self._members("{", "}"):
            name = self._value()
            if not isinstance(name, str) or not self._skip(":"):
                raise self._broken()
            if name == "items" and self._text.startswith("[", self._position):
                yield from (self._value() for _ in self._members("[", "]"))
            else:
                self.rest[name] = self._value()
        if self._position != len(self._text):
            raise self._broken()

    def _members(self, begin: str, end: str) -> Iterator[None]:
        """Step through a JSON object or array. Yield before each member, which the caller then reads."""
        if not self._skip(begin):
            raise self._broken()
        is_first = True
        while not self._skip(end):
            if not is_first and not self._skip(","):
                raise self._broken()
            is_first = False
            yield

    def _value(self) -> object:
        try:
            value, end = self._raw_decode(self._text, self._position)
        except ValueError, RecursionError:
            raise self._broken() from None
        self._move_to(end)
        return value

    def _skip(self, character: str) -> bool:
        """Skip `character` if it comes next; return whether it did."""
        is_next = self._text.startswith(character, self._position)
        if is_next:
            self._move_to(self._position + 1)
        return is_next

    def _move_to(self, at: int) -> None:
        """Move to the index `at`, and skip any white space there."""
        space = _SPACE.match(self._text, at)
        self._position: int = space.end() if space else at

    def _broken(self) -> BadAnswer:
        return BadAnswer(f"{self._what}: not a list in JSON: {self._text[:80]!r}")
