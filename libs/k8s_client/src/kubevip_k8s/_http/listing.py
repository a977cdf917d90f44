"""Decodes a list one object at a time, so that other tasks can run and the objects are never all in memory.

No I/O. The JSON library cannot pause while it decodes: 500 objects of 5 KB would block the event loop for 30 ms.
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
    """The text of a list. `rest` has its fields besides the items, once all is decoded.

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
        end = self._at + SLICE_CHARACTERS
        for item in self._items:
            each(item)
            if self._at >= end:
                return True
        return False

    def _read_items(self) -> Iterator[object]:
        for _ in self._parts("{", "}"):
            if not isinstance(name := self._value(), str) or not self._skip(":"):
                raise self._broken()
            if name == "items" and self._text.startswith("[", self._at):
                yield from (self._value() for _ in self._parts("[", "]"))
            else:
                self.rest[name] = self._value()
        if self._at != len(self._text):
            raise self._broken()

    def _parts(self, begin: str, end: str) -> Iterator[None]:
        """Yield before each part of an object or array, which the caller then reads."""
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
            value, end = self._raw_decode(self._text, self._at)
        except (ValueError, RecursionError):
            raise self._broken() from None
        self._move_to(end)
        return value

    def _skip(self, sign: str) -> bool:
        """Skip `sign` if it comes next; return whether it did."""
        if is_next := self._text.startswith(sign, self._at):
            self._move_to(self._at + 1)
        return is_next

    def _move_to(self, at: int) -> None:
        """Go on at `at`, behind any white space."""
        self._at: int = found.end() if (found := _SPACE.match(self._text, at)) else at

    def _broken(self) -> BadAnswer:
        return BadAnswer(f"{self._what}: not a list in JSON: {self._text[:80]!r}")
