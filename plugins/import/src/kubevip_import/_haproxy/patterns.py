"""Converts HAProxy's regular expressions, and its rules that rewrite a path, for `kubevip import`.

A rewrite in kubevip is a mapping (a `Section`) with the keys `pattern` and `to`. If the pattern matches, `to` replaces
the whole path. HAProxy uses PCRE and kubevip uses Python's `re`, so patterns that the two read differently are refused.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kubevip_import._haproxy.syntax import UnsupportedError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip_import._draft import Section

#: The actions of `http-request` that rewrite a path.
REWRITE_ACTIONS = ("set-path", "replace-path", "replace-uri")

#: PCRE and Python read these in different ways: POSIX classes, `{,n}`, `\v`, `\Z`, and operators of sets.
_DIALECT = re.compile(r"\[[:=.]\^?\w+[:=.]\]|\{,|\\[vZ]|\[\[|--|&&|~~|\|\|")
_ARGUMENT = r"""("[^"]*"|'[^']*'|[^,()"']*)"""
_PATH = re.compile(rf"([^%\\]*)%\[path(?:,regsub\({_ARGUMENT},{_ARGUMENT}(?:,([gi]*))?\))?\]([^%\\]*)")
_LITERAL_PREFIX = re.compile(r"\^?(?:[\w/.-]|\\[/.-]|\[/\]\??|/\?)*\(\.\*\)\$?")
_NEW_PATH = re.compile(r"(?=[/\\])(?:\\[1-9]|(?![?#%\\])[!-~])+")


def count_groups(pattern: str) -> int:
    """Return the number of groups in one of HAProxy's regular expressions.

    :raises UnsupportedError: when Python would refuse it, or read it in another way.
    """
    try:
        if not _DIALECT.search(pattern):
            return re.compile(pattern.encode()).groups
    except re.error, ValueError, OverflowError, RecursionError:
        pass
    raise UnsupportedError("kubevip reads regular expressions as Python does; write this one in that syntax")


def read_rewrites(action: Sequence[str]) -> list[Section]:
    """Return the entries of `rewritePath` for the action of a rule.

    An example is `http-request set-path /v2%[path]` or `http-request replace-path /old/(.*) /`.

    :raises UnsupportedError: when kubevip cannot make the same path.
    """
    kind, *arguments = action[1:]
    if kind == "set-path" and len(arguments) == 1:
        return _read_new_path(arguments[0])
    if kind == "replace-path" and len(arguments) == 2:
        return [_write_rewrite(*arguments)]
    if kind == "replace-uri" and len(arguments) == 2 and _keeps_query(*arguments):
        return [_write_rewrite(*arguments)]
    raise UnsupportedError("kubevip rewrites the path, and keeps the query as it is")


def _keeps_query(pattern: str, to: str) -> bool:
    """Return whether a rewrite of the whole URI only replaces a literal prefix, and so keeps the query."""
    return bool(_LITERAL_PREFIX.fullmatch(pattern) and re.fullmatch(r"[^\\]*\\1", to))


def _read_new_path(text: str) -> list[Section]:
    """Return the rewrites for `set-path`, whose argument is a fixed path or contains `%[path]`."""
    found = _PATH.fullmatch(text)
    if found is None:
        return [_write_rewrite("^", text)]
    before, pattern, replacement, flags, after = found.groups()
    rewrites = [] if pattern is None else [_read_regsub(pattern.strip("\"'"), replacement.strip("\"'"), flags or "")]
    if before or after:
        rewrites.append(_write_rewrite("(.*)", rf"{before}\1{after}"))
    return rewrites


def _read_regsub(pattern: str, replacement: str, flags: str) -> Section:
    """Return the rewrite for `regsub`, which replaces only the match: further groups keep the text around it.

    An example is `http-request set-path %[path,regsub(^/old,/new)]`.
    """
    groups = count_groups(pattern)
    mode = "(?i)" if "i" in flags else ""
    if pattern.startswith("^") and "|" not in pattern and groups < 9:
        return _write_rewrite(f"{mode}{pattern}(.*)", rf"{replacement}\{groups + 1}")
    if "g" in flags or groups > 7 or re.search(r"\\[0-9]", pattern):
        raise UnsupportedError("kubevip replaces one match in a path")
    shifted = re.sub(r"\\([1-7])", lambda it: rf"\{int(it[1]) + 1}", replacement)
    return _write_rewrite(f"{mode}^(.*?)(?:{pattern})(.*)", rf"\1{shifted}\{groups + 2}")


def _write_rewrite(pattern: str, to: str) -> Section:
    groups = count_groups(pattern)
    if "%" in pattern or not _NEW_PATH.fullmatch(to) or any(int(it) > groups for it in re.findall(r"\\(.)", to)):
        raise UnsupportedError("kubevip makes a path of plain text and the groups of a pattern, without escapes")
    return {"pattern": pattern, "to": to}
