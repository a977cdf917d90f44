"""Builds HTML strings, and escapes all text that is not already markup."""

from __future__ import annotations

from html import escape
from typing import TypeAlias

#: Elements that have no end tag (HTML, 13.1.2).
_VOID = frozenset({"br", "input", "link", "meta"})


class Markup(str):
    """Safe HTML, such as `element` returns. It is inserted into a page without escaping."""

    __slots__ = ()


Content: TypeAlias = "str | Markup | int | None"
"""The content of an element: text is escaped, markup is not, None is left out."""


def element(tag: str, /, *content: Content, **attributes: str | int | bool | None) -> Markup:
    """Return an HTML element.

    In an attribute name, a trailing `_` is dropped (for Python keywords such as `class_`), and any other `_` becomes a
    dash. True gives an attribute without a value. None and False omit the attribute.
    """
    shown = "".join(_attribute(name, value) for name, value in attributes.items())
    if tag in _VOID:
        return Markup(f"<{tag}{shown}>")
    return Markup(f"<{tag}{shown}>{join(*content)}</{tag}>")


def join(*content: Content) -> Markup:
    """Concatenate pieces of content, and escape those that are plain text."""
    return Markup("".join(it if isinstance(it, Markup) else _text(it) for it in content if it is not None))


def _text(value: object, *, quote: bool = False) -> str:
    """Escape text, and replace control characters, which may come from a peer or a backend."""
    text = escape(str(value), quote=quote)
    if text.isprintable():
        return text
    return "".join(it if it.isprintable() else "\N{REPLACEMENT CHARACTER}" for it in text)


def _attribute(name: str, value: str | int | bool | None) -> str:
    if value is None or value is False:
        return ""
    shown = name.rstrip("_").replace("_", "-")
    return f" {shown}" if value is True else f' {shown}="{_text(value, quote=True)}"'
