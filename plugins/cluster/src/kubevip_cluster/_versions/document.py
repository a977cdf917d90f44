"""Edits the text of a configuration, and keeps its comments and its layout. Does no I/O."""

from __future__ import annotations

import codecs
import json
import re
from textwrap import indent
from typing import TYPE_CHECKING

import yaml
from attrs import Factory, define, evolve

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

#: The daemon's parser, so that both accept the same files.
_LOADER: type[yaml.SafeLoader] = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_NOT_UTF8 = re.compile("[\udc80-\udcff]")  # as the error handler "surrogateescape" decodes it
_NEEDS_NO_QUOTES = re.compile(r"[\w./+~-]+")
_NULLS = ("", "~", "null", "Null", "NULL")


def decode_text(content: bytes) -> str:
    """Return the text of a file in UTF-8 or UTF-16 (YAML 1.2.2, 5.2). Comments keep their bytes that are not UTF-8."""
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return content.decode("utf-16", errors="replace")
    return content.decode("utf-8-sig", errors="surrogateescape")


def encode_text(text: str) -> bytes:
    """Return the result of `decode_text` as UTF-8."""
    return text.encode(errors="surrogateescape")


@define(kw_only=True, eq=False)
class Node:
    """A value, which is written from `start` to `end` of the text. `Node()` stands for a missing value.

    A scalar has a `value`, and a list or a mapping has `children`. An alias shares both with its `anchor`.
    """

    start: int = 0
    end: int = 0
    key_start: int = 0
    value: str | None = ""
    children: dict[str | int, Node] = Factory(dict[str | int, "Node"])
    anchor: Node | None = None
    is_quoted: bool = False
    is_list: bool = False
    is_block: bool = False

    @property
    def is_null(self) -> bool:
        """Whether the value is missing or empty."""
        return self.value in _NULLS and not self.is_quoted

    def get(self, key: str | int) -> Node:
        """Return a child, which may be missing."""
        return self.children.get(key) or Node()

    def find_nearest(self, path: Iterable[str | int]) -> Node:
        """Follow `path` as far as it exists."""
        node = self
        for key in path:
            if key not in node.children:
                break
            node = node.children[key]
        return node

    def walk(self) -> Iterator[Node]:
        """Yield this node and all below it."""
        yield self
        for child in self.children.values():
            yield from child.walk()

    def write_flow(self) -> str:
        """Return the value on one line, without aliases and comments."""
        if self.value is not None:
            return "null" if self.is_null else _write_scalar(self.value, is_quoted=self.is_quoted)
        if self.is_list:
            return f"[{', '.join(child.write_flow() for child in self.children.values())}]"
        entries = (f"{json.dumps(key)}: {child.write_flow()}" for key, child in self.children.items())
        return f"{{{', '.join(entries)}}}"


class Document:
    """A text with its values. If the text is not YAML, `root` is missing."""

    def __init__(self, text: str) -> None:
        self.text = text
        self._events: Iterator[yaml.Event] = yaml.parse(_NOT_UTF8.sub("?", text), _LOADER)
        self._anchors: dict[str | None, Node] = {}
        self._aliases: list[Node] = []
        try:
            roots = [self._read(event) for event in self._events if isinstance(event, yaml.NodeEvent)]
        except yaml.YAMLError, KeyError, RecursionError:  # version 0 is whatever the file had
            roots = []
        self.root = next((root for root in roots if not root.is_null), Node())

    def replace(self, values: Mapping[Node, str]) -> str:
        """Return the text with new values for these scalars. Other aliases of such a scalar keep the old value."""
        aliases = {alias: alias.value or "" for alias in self._aliases if alias.anchor in values}
        parts: list[str] = []
        position = 0
        for node, value in sorted({**aliases, **values}.items(), key=lambda item: item[0].start):
            parts += [self.text[position : node.start], _write_scalar(value, is_quoted=node.is_quoted)]
            position = node.start + len(self.text[node.start : node.end].rstrip())  # a block scalar has its line's end
        return "".join([*parts, self.text[position:]])

    def add(self, mapping: Node, key: str, source: Document, value: Node) -> Document:
        """Return this document with an entry of `source` in `mapping`, where `key` is missing or null."""
        if key in mapping.children:
            null = mapping.children[key]
            return self._splice(null.start, null.end, f" {value.write_flow()}")
        if not mapping.is_block:
            position = self.text.index("{", (mapping.anchor or mapping).start) + 1
            return self._splice(position, position, f"{key}: {value.write_flow()}, ")
        last = max(mapping.children.values(), key=lambda child: child.end)
        entry = indent(source._copy_entry(key, value), " " * self._find_column(last.key_start))
        position = self._find_next_line(mapping.end)
        line_end = "" if self.text.endswith("\n", 0, position) else "\n"
        return self._splice(position, position, line_end + entry)

    def _copy_entry(self, key: str, value: Node) -> str:
        """Return the lines of a mapping's entry without their indentation; with their comments, if that is possible."""
        if not value.is_block or value.anchor or any(value.start <= it.start < value.end for it in self._aliases):
            return f"{key}: {value.write_flow()}\n"
        lines = self.text[value.key_start : self._find_next_line(value.end)]
        return re.sub(rf"(?m)^ {{0,{self._find_column(value.key_start)}}}", "", lines).removesuffix("\n") + "\n"

    def _splice(self, start: int, end: int, new: str) -> Document:
        return Document(self.text[:start] + new + self.text[end:])

    def _find_column(self, position: int) -> int:
        return position - self.text.rfind("\n", 0, position) - 1

    def _find_next_line(self, end: int) -> int:
        return self.text.find("\n", end - 1) + 1 or len(self.text)

    def _read(self, event: yaml.NodeEvent) -> Node:
        start, end = _locate(event)
        if isinstance(event, yaml.AliasEvent):
            anchor = self._anchors[event.anchor]
            self._aliases.append(evolve(anchor, start=start, end=end, anchor=anchor))
            return self._aliases[-1]
        if isinstance(event, yaml.ScalarEvent):
            node = Node(start=start, end=end, value=event.value, is_quoted=bool(event.style))
        else:
            node = Node(start=start, value=None, is_list=isinstance(event, yaml.SequenceStartEvent))
            node.is_block = isinstance(event, yaml.CollectionStartEvent) and not event.flow_style
            self._read_children(node)
        self._anchors[event.anchor] = node
        return node

    def _read_children(self, node: Node) -> None:
        items: list[Node] = []
        while isinstance(event := next(self._events), yaml.NodeEvent):
            items.append(self._read(event))
        # For the parser, a block lasts until the next key, and so includes the comments above that key.
        node.end = items[-1].end if node.is_block else _locate(event)[1]
        if node.is_list:
            node.children.update(enumerate(items))
            return
        for key, child in zip(items[::2], items[1::2], strict=True):
            child.key_start = key.start
            if key.value == "<<":  # https://yaml.org/type/merge.html
                for merged in child.children.values() if child.is_list else [child]:
                    node.children = {**merged.children, **node.children}
            else:
                node.children[key.value or ""] = child


def _locate(event: yaml.Event) -> tuple[int, int]:
    assert event.start_mark is not None  # the parser sets both
    assert event.end_mark is not None
    return event.start_mark.index, event.end_mark.index


def _write_scalar(value: str, *, is_quoted: bool) -> str:
    return value if _NEEDS_NO_QUOTES.fullmatch(value) and not is_quoted else json.dumps(value, ensure_ascii=False)
