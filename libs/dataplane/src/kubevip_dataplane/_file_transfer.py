"""Gives a worker the content of the files that its listeners need, so that each text travels only once.

The certificates of a directory may take a hundred megabytes, and many listeners share them. So they travel in messages
`file` of their own, and options only list their keys (see `pem.Contents`). The `items` of such messages add up to the
new texts of one key. Other messages, and the parts of other keys, may come between them. An item is one of these:

- a text that the worker lacks;
- a number: the text with that index in the key's previous content;
- null: the previous item again, as for a certificate and a key in one file.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from kubevip_dataplane._messages import Message
    from kubevip_dataplane.pem import Contents

#: A message is full after this many characters. Neither process may spend more than milliseconds on one.
PART_BYTES = 64 << 10
_BYTES_PER_ITEM = 32


class FileSender:
    """The control process's record of the content that one worker has, or is getting."""

    def __init__(self) -> None:
        self._contents: Contents = {}
        self._running: dict[str, tuple[list[str], Iterator[Message]]] = {}  # by key, in the order of their turns

    def offer(self, contents: Contents) -> bool:
        """Return whether the worker has `contents`. If not, begin to send them, and offer them again after that."""
        lacking = [key for key, texts in contents.items() if self._contents.get(key) is not texts]
        for key in lacking:
            if key not in self._running:
                self._running[key] = contents[key], _split(key, self._contents.get(key, ()), contents[key])
        return not lacking

    def take_part(self) -> Message | None:
        """Return the next message, if any. The keys take turns, so that a large directory holds up no other file."""
        key = next(iter(self._running), None)
        if key is None:
            return None
        texts, parts = self._running.pop(key)
        part = next(parts)
        if part["isLast"]:
            self._contents[key] = texts
        else:
            self._running[key] = texts, parts
        return part

    def keep_only(self, keys: Collection[str]) -> Message | None:
        """Return the message that makes the worker forget all other files; None if it has no other."""
        unused = [key for key in {*self._contents, *self._running} if key not in keys]
        for key in unused:
            self._contents.pop(key, None)
            self._running.pop(key, None)
        return {"do": "forget_files", "keys": unused} if unused else None


def _split(key: str, before: Sequence[str], texts: Sequence[str]) -> Iterator[Message]:
    indexes = {text: index for index, text in enumerate(before)}
    items: list[str | int | None] = []
    size = 0
    previous = None
    for text in texts:
        if size >= PART_BYTES:
            yield {"do": "file", "key": key, "items": items, "isLast": False}
            items = []
            size = 0
        item = None if text == previous else indexes.get(text, text)
        items.append(item)
        size += _BYTES_PER_ITEM + (len(item) if isinstance(item, str) else 0)
        previous = text
    yield {"do": "file", "key": key, "items": items, "isLast": True}


class FileReceiver:
    """The content that a worker has received."""

    def __init__(self) -> None:
        self._contents: Contents = {}
        self._incomplete: Contents = {}

    def add_part(self, message: Message) -> None:
        """Apply a message `file`."""
        key = message["key"]
        texts = self._incomplete.setdefault(key, [])
        for item in message["items"]:
            if item is None:
                texts.append(texts[-1])
            elif isinstance(item, int):
                texts.append(self._contents[key][item])
            else:
                texts.append(_identify(item))
        if message["isLast"]:
            self._contents[key] = self._incomplete.pop(key)

    def forget(self, keys: Sequence[str]) -> None:
        """Apply a message `forget_files`."""
        for key in keys:
            self._contents.pop(key, None)
            self._incomplete.pop(key, None)

    def complete(self, options: Message) -> Message:
        """Return received options with the content of their files."""
        if "pem" not in options:
            return options
        return options | {"pem": {key: self._contents[key] for key in options["pem"]}}


def _identify(text: str) -> str:
    if "CERTIFICATE-----" not in text:
        return text
    from kubevip_dataplane.server_names import IdentifiedText  # late, to save the memory of a worker without TLS

    return IdentifiedText(text)
