"""Decodes a configuration file, and explains syntax errors that come from editors, templates or copy and paste."""

from __future__ import annotations

import codecs
import re
import unicodedata
from typing import TYPE_CHECKING

import yaml

if TYPE_CHECKING:
    from collections.abc import Iterator

#: A line number, starting at 1, and a message about that line.
Finding = tuple[int, str]

_INVALID = re.compile("[\udc80-\udcff]")  # as the error handler "surrogateescape" decodes invalid bytes
_FENCE = re.compile(r"\s*(```|~~~)")
_COMMENT = re.compile(r"(^|\s)#.*")
#: The placeholders that Helm, Ansible, Jinja, shells, envsubst and ERB replace.
_PLACEHOLDER = re.compile(r"\{\{.*?\}\}|\{%.*?%\}|<%.*?%>|\$\{[^}]*\}")
_CURLY_QUOTES = re.compile("[\u2018\u2019\u201c\u201d\u201e\u00ab\u00bb]")

#: Patterns for the error messages of the YAML parsers, each with a clearer message for the user.
_EXPLANATIONS: tuple[tuple[str, str], ...] = (
    ("mapping values are not allowed", 'a ":" too many: quote the text that has it, or fix the indentation'),
    ("unexpected end of stream|while scanning a quoted scalar", "a quote that begins here is not closed"),
    ("cannot start any token", "text that begins with such a character has to be quoted"),
    (
        r"expected ',' or|expected ',' or '|while parsing a flow (mapping|sequence)",
        "a list in [ ] or a mapping in { } lacks a comma or is not closed",
    ),
    (
        "expected key|expected ':'|expected '-' indicator|expected <block end>",
        'expected "key: value" or "- item" here: fix the indentation of this line, or of the one before',
    ),
)


class EncodingError(ValueError):
    """The file is not valid UTF-8 or UTF-16. `line` is the number of the line with the first invalid byte."""

    def __init__(self, line: int, message: str) -> None:
        super().__init__(message)
        self.line = line


def decode(data: bytes) -> str:
    """Decode a file as UTF-8, or as UTF-16 if it starts with a UTF-16 byte order mark (YAML 1.2.2, 5.2).

    A comment in a UTF-8 file may have another encoding, such as Windows-1252.

    :raises EncodingError: if other bytes are not valid in that encoding.
    """
    encoding = "utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig"
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        start = error.start if encoding == "utf-16" else _find_invalid_outside_comments(data)
    if start is None:
        return data.decode(encoding, errors="replace")
    line = data.count(b"\n", 0, start) + 1
    what = f"not {encoding.removesuffix('-sig').upper()}: byte 0x{data[start]:02x}"
    raise EncodingError(line, f"{what}; save the file as UTF-8")


def _find_invalid_outside_comments(data: bytes) -> int | None:
    """Return the offset of the first byte that is not UTF-8 and not in a comment; None if there is none."""
    body = data.removeprefix(codecs.BOM_UTF8)
    text = body.decode(errors="surrogateescape")
    try:  # only the scanner knows whether a "#" begins a comment, or is part of a value
        marks = [(token.start_mark, token.end_mark) for token in yaml.scan(_INVALID.sub("x", text), yaml.SafeLoader)]
        spans = [(start.index, end.index) for start, end in marks if start and end]
    except yaml.YAMLError:
        spans = [(0, len(text))]
    found = next(filter(None, (_INVALID.search(text, start, end) for start, end in spans)), None)
    return None if found is None else len(data) - len(text[found.start() :].encode(errors="surrogateescape"))


def explain(text: str, line: int, message: str) -> list[Finding]:
    """Return the likely cause of a YAML syntax error at `line`, in plain words.

    If no common mistake explains the error, the result has the parser's own `message`.
    """
    lines = text.splitlines()
    fences = [number for number, it in enumerate(lines, 1) if _FENCE.match(it)]
    if fences:
        which = " and ".join(map(str, fences))
        what = f"```, which marks code in Markdown: remove line{'s' if len(fences) > 1 else ''} {which}"
        return [(fences[0], f"the line begins with {what}")]
    tabs = [number for number, it in enumerate(lines, 1) if "\t" in it[: len(it) - len(it.lstrip())]]
    if tabs:
        return [(number, "the line begins with a tab: indent it with spaces") for number in tabs]
    unfilled = list(_unfilled(lines))
    if unfilled:
        return unfilled
    for number in (line, line - 1):  # the parser may report the error one line too late
        here = lines[number - 1] if 0 < number <= len(lines) else ""
        strange = look_alike(_COMMENT.sub("", here))
        if strange:
            return [(number, strange)]
    plain = next((meaning for pattern, meaning in _EXPLANATIONS if re.search(pattern, message)), "")
    return [(line, f"not YAML: {plain}" if plain else message)]


def _unfilled(lines: list[str]) -> Iterator[Finding]:
    """Yield a finding for each unfilled template placeholder outside of comments."""
    for number, line in enumerate(lines, 1):
        for found in _PLACEHOLDER.findall(_COMMENT.sub("", line)):
            yield number, placeholder(found)


def may_have_hints(data: bytes) -> bool:
    """Return whether `data` may contain a placeholder or a look-alike character. This quick test avoids a full scan."""
    return not data.isascii() or any(mark in data for mark in (b"{{", b"{%", b"<%", b"${"))


def placeholder(text: str) -> str:
    """Return a message if `text` contains a placeholder that a template or a shell should have replaced, else "".

    The message omits the placeholder's content, because `text` may be a password that only looks like a placeholder.
    """
    found = _PLACEHOLDER.search(text)
    if found is None:
        return ""
    end = "}" if found[0].startswith("$") else found[0][-2:]
    return f'"{found[0][:2]}...{end}" is a placeholder that nobody has filled in'


def look_alike(text: str) -> str:
    """Return a message if `text` has an invisible character, an unusual space or a typographic quote, else ""."""
    for character in text:
        if character == "\t" or character.isascii():
            continue
        if unicodedata.category(character) in ("Zs", "Cf"):
            name = unicodedata.name(character, "a character").lower()
            how = "looks like a space" if unicodedata.category(character) == "Zs" else "cannot be seen"
            return f"there is a {name} (U+{ord(character):04X}) in it, which {how}: type it again"
        if _CURLY_QUOTES.match(character):
            return f'there is a typographic quote ({character}) in it: type " instead'
    return ""
