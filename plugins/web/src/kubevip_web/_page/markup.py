"""Markup as text, in which all other text is escaped."""

from __future__ import annotations

from html import escape
from typing import TypeAlias

#: Elements that have no end tag (HTML, 13.1.2).
_VOID = frozenset({"br", "input", "link", "meta"})


class Markup(str):
    """Text that `element` made, and that is put into a page as it is."""

    __slots__ = ()


Content: TypeAlias = "str | Markup | int | None"
"""The content of an element: text is escaped, markup is not, None is left out."""


def element(tag: str, /, *content: Content, **attributes: str | int | bool | None) -> Markup:
    """Return an element.

    `_` at the end of an attribute's name is dropped, since `class` and `for` mean something else in Python, and within
    it stands for a dash. True gives an attribute without a value; None and False leave it out.
    """
    shown = "".join(_attribute(name, value) for name, value in attributes.items())
    if tag in _VOID:
        return Markup(f"<{tag}{shown}>")
    return Markup(f"<{tag}{shown}>{join(*content)}</{tag}>")


def join(*content: Content) -> Markup:
    """Return several pieces as one."""
    return Markup("".join(it if isinstance(it, Markup) else _text(it) for it in content if it is not None))


def _text(value: object, *, quote: bool = False) -> str:
    """Escape a text; a control character, which a peer or a backend may have put there, shows as a box."""
    text = escape(str(value), quote=quote)
    if text.isprintable():
        return text
    return "".join(it if it.isprintable() else "\N{REPLACEMENT CHARACTER}" for it in text)


def _attribute(name: str, value: str | int | bool | None) -> str:
    if value is None or value is False:
        return ""
    shown = name.rstrip("_").replace("_", "-")
    return f" {shown}" if value is True else f' {shown}="{_text(value, quote=True)}"'
