"""The syntax tree of a keepalived or HAProxy file, for `kubevip import`. Each node is one line, with its block.

Looking a line up marks it as handled. At the end, the import reports every line that no converter has looked up, so
that no setting is dropped silently.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, field

if TYPE_CHECKING:
    from collections.abc import Iterator


@define(eq=False)
class Statement:
    """One line of a file, split into words. `children` are the lines of its block. A phrase is one or more words.

    For example, the line `timeout connect 5s` begins with the phrase "timeout connect". On the enclosing block,
    `value("timeout connect")` returns "5s".
    """

    words: tuple[str, ...]
    file: str = ""
    line: int = 0
    children: list[Statement] = field(factory=list["Statement"])
    is_handled: bool = False
    written: tuple[str, ...] = ()
    """The original words, if the parser translated them into the newer syntax in `words`."""

    def word(self, index: int) -> str:
        """Return a word; "" beyond the last."""
        return self.words[index] if index < len(self.words) else ""

    def begins(self, *phrases: str) -> bool:
        """Return whether the line begins with the words of one of the phrases."""
        return any(self.words[: phrase.count(" ") + 1] == tuple(phrase.split(" ")) for phrase in phrases)

    def take(self, *phrases: str) -> list[Statement]:
        """Return the lines of the block that begin with one of the phrases, and mark them."""
        found = [child for child in self.children if child.begins(*phrases)]
        for child in found:
            child.is_handled = True
        return found

    def last(self, *phrases: str) -> Statement | None:
        """Return the last line that begins with one of the phrases, which overrides the others; mark all of them."""
        return next(reversed(self.take(*phrases)), None)

    def value(self, phrase: str) -> str:
        """Return the word after the phrase in the last line that begins with it; "" if there is none."""
        found = self.last(phrase)
        return found.word(phrase.count(" ") + 1) if found else ""

    def entries(self, phrase: str) -> list[Statement]:
        """Return the lines of each block that starts with `phrase`, and mark them as handled."""
        found = [entry for block in self.take(phrase) for entry in block.children]
        for entry in found:
            entry.is_handled = True
        return found

    def walk(self) -> Iterator[Statement]:
        """Yield this line, and all lines inside its block."""
        yield self
        for child in self.children:
            yield from child.walk()
