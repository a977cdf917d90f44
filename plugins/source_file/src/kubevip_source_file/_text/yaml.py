"""Parses YAML into plain Python values, records the line of each value, and limits the size of the document.

Scalars follow the YAML 1.2 core schema: `yes` is a string, `010` is ten, and 52:54:00:12:34:56 is a string. A file may
have only one non-empty document. Keys must be unique strings. Tags outside the core schema are rejected. Merge keys
(`<<`) work as in YAML 1.1.

Aliases are allowed. Each alias adds the size of its target to the size of the document, so aliases cannot expand a
document beyond the limit. Error messages never quote a value, because the value may be a password.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Self, cast

import yaml
from attrs import Factory, define, frozen

from kubevip import Place, Places, Problem
from kubevip.errors import ConfigError
from kubevip_source_file._text.text import EncodingError, decode, explain, look_alike

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_source_file._text.text import Finding

#: The position of a value in the document, as the mapping keys and list indices that lead to it.
Path = tuple[str | int, ...]
#: For each item of a mapping or list: its line number, and the `Lines` of its own items. An alias reuses its target's.
Lines = dict[str | int, "tuple[int, Lines]"]

#: The size limit of a file. For comparison, 1,000 load balancers with 30 backends each take 1.2 MB and 100,000 values.
MAX_FILE_BYTES = 4 << 20
#: The maximum number of values in a document, after expanding aliases.
MAX_VALUES = 400_000
#: The maximum depth of nesting.
MAX_DEPTH = 24

_NO_TAGS = "such a tag (!) is not allowed; quote a text that begins with !"
_TAG = "tag:yaml.org,2002:"
_NULL = re.compile(r"~|null|Null|NULL|")
_BOOL = re.compile(r"true|True|TRUE|false|False|FALSE")
_INT = re.compile(r"[-+]?[0-9]{1,400}|0o[0-7]{1,400}|0x[0-9a-fA-F]{1,400}")
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_NOT_FINITE = re.compile(r"([-+]?)\.(inf|Inf|INF|nan|NaN|NAN)")
_NO_STRING = re.compile("|".join(it.pattern for it in (_NULL, _BOOL, _INT, _FLOAT, _NOT_FINITE)))

#: PyYAML's C parser if it is available, and otherwise the slower parser in pure Python.
_LOADER: type[yaml.SafeLoader] = getattr(yaml, "CSafeLoader", yaml.SafeLoader)


@frozen(kw_only=True)
class Document:
    """The values of a file (mappings, lists, strings, numbers, booleans and None), and the line of each."""

    value: object
    places: Places


class _Written:
    """A number whose `str` is its text in the file, so that a password such as 0123 or 1e3 keeps its characters."""

    _text = ""

    def spelled(self, text: str) -> Self:
        self._text = text
        return self

    def __str__(self) -> str:
        return self._text


class _WrittenInt(_Written, int):
    pass


class _WrittenFloat(_Written, float):
    pass


class _RefusedError(Exception):
    """The document has an error that ends the parsing."""


class _KeyError(Exception):
    """A key is not a string."""


def _explain_bad_key(key: object) -> str:
    """Return the error message for a key that is not a string."""
    if isinstance(key, int | float) and not isinstance(key, bool):
        return "a number stands where a key is expected: is the comma before it one too many? A key is text: quote it"
    return "a key is not a string; quote it"


@define  # not frozen, because frozen instances are slower to create, and a large file has 100,000 nodes
class _Node:
    """A parsed value with its line numbers. `count` and `depth` measure the value, to enforce the size limits."""

    value: object
    line: int
    inner: Lines = Factory(dict[str | int, "tuple[int, Lines]"])
    count: int = 1
    depth: int = 0


class _Places(Mapping[Path, Place]):
    """Maps each path to its `Place` (file and line). Places are created on demand, because a file can have 100,000."""

    def __init__(self, file: str, lines: Lines) -> None:
        self._file = file
        self._lines = lines

    def __getitem__(self, path: Path) -> Place:
        line = 0
        inner = self._lines
        for step in path:
            line, inner = inner[step]
        return Place(file=self._file, line=line, path=path)

    def __iter__(self) -> Iterator[Path]:
        return _paths((), self._lines)

    def __len__(self) -> int:
        return sum(1 for _ in self)


def _paths(above: Path, lines: Lines) -> Iterator[Path]:
    for step, (_, inner) in lines.items():
        yield (*above, step)
        yield from _paths((*above, step), inner)


def read_yaml(data: bytes, file: str) -> Document:
    """Read one YAML document.

    :param file: the file's name in messages.
    :raises ConfigError: with every duplicate key, or with the reason why the text cannot be read.
    """
    if len(data) > MAX_FILE_BYTES:
        raise _refusal(file, (0, f"larger than {MAX_FILE_BYTES >> 20} MiB, which no configuration is"))
    try:
        text = decode(data)
    except EncodingError as error:
        raise _refusal(file, (error.line, str(error))) from None
    builder = _Builder(yaml.parse(text, Loader=_LOADER))
    try:
        root = builder.document()
    except _RefusedError as error:
        raise _refusal(file, (builder.line, str(error))) from None
    except _KeyError as error:
        raise _refusal(file, *explain(text, builder.line, str(error))) from None
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        message = "not YAML: " + "; ".join(part for part in (error.context, error.problem) if part)
        line = mark.line + 1 if mark is not None else builder.line
        raise _refusal(file, *explain(text, line, message)) from None
    except yaml.YAMLError as error:  # a character that YAML does not allow
        message = str(error).partition("\n")[0]
        raise _refusal(file, (builder.line, f"not YAML: {message}")) from None
    if builder.bad_keys:
        raise ConfigError(
            Problem(place=Place(file=file, line=line, path=path), message=message)
            for path, line, message in builder.bad_keys
        )
    return Document(
        value=root.value,
        places=Places(root=Place(file=file, line=root.line), inner=_Places(file, root.inner)),
    )


def _refusal(file: str, *findings: Finding) -> ConfigError:
    return ConfigError([Problem(place=Place(file=file, line=line), message=message) for line, message in findings])


@define
class _Builder:
    """Builds values from the events of the YAML parser, and stops as soon as the document exceeds a limit.

    The event parser itself does not recurse, so a deeply nested document cannot overflow the stack.
    """

    events: Iterator[yaml.Event]
    bad_keys: list[tuple[Path, int, str]] = Factory(list[tuple[Path, int, str]])  # the path, line and error message
    line: int = 1
    _anchors: dict[str, _Node] = Factory(dict[str, _Node])
    _values: int = 0

    def document(self) -> _Node:
        root: _Node | None = None
        for event in self.events:
            if isinstance(event, yaml.DocumentStartEvent):
                self.line = _line_of(event, self.line)
                begins = self.line
                node = self._node(self._next(), ())
                if node.value is None:
                    continue  # skip an empty document, such as the one after a trailing "---"
                if root is not None:
                    self.line = begins
                    raise _RefusedError("a second document begins here; a configuration is one document")
                root = node
        return _Node(None, 1) if root is None else root

    def _next(self) -> yaml.Event:
        event = next(self.events)
        self.line = _line_of(event, self.line)
        return event

    def _node(self, event: yaml.Event, path: Path) -> _Node:
        if isinstance(event, yaml.AliasEvent):
            node = self._alias(event, path)
            self._count(node.count)
            return node
        self._count(1)
        if isinstance(event, yaml.ScalarEvent):
            node = _Node(_scalar(event), self.line)
        elif len(path) >= MAX_DEPTH:
            raise _RefusedError(f"nested deeper than {MAX_DEPTH} levels")
        elif isinstance(event, yaml.MappingStartEvent):
            _check_tag(event.tag, "map")
            node = self._mapping(path)
        else:
            assert isinstance(event, yaml.SequenceStartEvent)  # the parser emits no other event here
            _check_tag(event.tag, "seq")
            node = self._sequence(path)
        if event.anchor is not None:
            self._anchors[event.anchor] = node
        return node

    def _count(self, values: int) -> None:
        self._values += values
        if self._values > MAX_VALUES:
            raise _RefusedError(f"more than {MAX_VALUES:,} values, with aliases expanded")

    def _alias(self, event: yaml.AliasEvent, path: Path) -> _Node:
        node = self._anchors.get(event.anchor or "")
        if node is None:
            raise _RefusedError("an alias (*) names no anchor before it; quote a text that begins with *")
        if len(path) + node.depth > MAX_DEPTH:
            raise _RefusedError(f"nested deeper than {MAX_DEPTH} levels by alias *{event.anchor}")
        return node

    def _mapping(self, path: Path) -> _Node:
        line = self.line
        count = 1
        depth = 1
        value: dict[str, object] = {}
        inner: Lines = {}
        merged: list[_Node] = []
        while not isinstance(event := self._next(), yaml.MappingEndEvent):
            key_line = self.line
            key = _scalar(event) if isinstance(event, yaml.ScalarEvent) else None
            if not isinstance(key, str):
                raise _KeyError(_explain_bad_key(key))
            node = self._node(self._next(), (*path, key))
            count += node.count
            depth = max(depth, node.depth + 1)
            if key == "<<" and isinstance(event, yaml.ScalarEvent) and event.implicit[0]:
                merged += _to_merge(node)
                continue
            if key in value:
                self.bad_keys.append(((*path, key), key_line, "duplicate key"))
            if not key.isascii() and (message := look_alike(key)):
                self.bad_keys.append(((*path, key), key_line, message))
            value[key] = node.value
            inner[key] = key_line, node.inner
        for node in merged:  # explicit keys override merged keys, and earlier merges override later merges
            mapping = cast("dict[str, object]", node.value)
            for key in mapping.keys() - value.keys():
                value[key] = mapping[key]
                inner[key] = node.inner[key]
        return _Node(value, line, inner, count, depth)

    def _sequence(self, path: Path) -> _Node:
        line = self.line
        count = 1
        depth = 1
        value: list[object] = []
        inner: Lines = {}
        while not isinstance(event := self._next(), yaml.SequenceEndEvent):
            index = len(value)
            node = self._node(event, (*path, index))
            value.append(node.value)
            inner[index] = node.line, node.inner
            count += node.count
            depth = max(depth, node.depth + 1)
        return _Node(value, line, inner, count, depth)


def _to_merge(node: _Node) -> list[_Node]:
    """Return the mappings that the value of a merge key refers to (https://yaml.org/type/merge.html)."""
    value = node.value
    if isinstance(value, dict):
        return [node]
    entries = cast("list[object]", value) if isinstance(value, list) else []
    if not entries or not all(isinstance(entry, dict) for entry in entries):
        raise _RefusedError("a merge key (<<) takes a mapping, or a list of them")
    return [_Node(entry, *node.inner[at]) for at, entry in enumerate(entries)]


def _line_of(event: yaml.Event, known: int) -> int:
    return known if event.start_mark is None else event.start_mark.line + 1


def _check_tag(tag: str | None, own: str) -> None:
    if tag not in (None, "!", _TAG + own):
        raise _RefusedError(_NO_TAGS)


def _scalar(event: yaml.ScalarEvent) -> object:
    """Return the Python value of a scalar. A quoted scalar is always a string."""
    text = event.value
    tag = event.tag
    if tag == _TAG + "str" or tag == "!" or (tag is None and not event.implicit[0]):
        return text
    if tag is not None and tag.removeprefix(_TAG) not in ("null", "bool", "int", "float"):
        raise _RefusedError(_NO_TAGS)
    value = _resolve(text)
    if tag is not None and isinstance(value, str):
        raise _RefusedError(f"the value is no {tag.removeprefix(_TAG)}")
    return value


def _resolve(text: str) -> object:
    """Return the value of a plain scalar in the core schema (YAML 1.2.2, 10.3.2)."""
    if not _NO_STRING.fullmatch(text):
        return text
    if _NULL.fullmatch(text):
        return None
    if _BOOL.fullmatch(text):
        return text.lower() == "true"
    if _INT.fullmatch(text):
        number = int(text, 0) if text.startswith(("0o", "0x")) else int(text)
        return number if str(number) == text else _WrittenInt(number).spelled(text)
    if _FLOAT.fullmatch(text):
        return _WrittenFloat(text).spelled(text)
    match = _NOT_FINITE.fullmatch(text)
    if match is not None:
        return float(match[1] + match[2])
    return text
