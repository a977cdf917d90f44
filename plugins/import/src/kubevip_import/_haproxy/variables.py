"""Splits the lines of haproxy.cfg into words, and expands their variables (configuration manual, 2.2 and 2.3).

The file's own values, from `setenv`, `presetenv` and defaults, apply everywhere. The environment of the import may have
secrets, and the result gets copied and shared. So that environment fills only addresses, ports, times and paths.
HAProxy's own environment usually comes from systemd, and the import does not see it. So each default gets a remark.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

from kubevip_import._draft import RemarkKind
from kubevip_import._files import MAX_FILE_BYTES

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

_WORD = re.compile(r"""#.*|(?:"(?:\\.|[^"\\])*"?|'[^']*'?|\\.?|[^\s"'\\#])+""")
_PIECE = re.compile(r""""((?:\\.|[^"\\])*)"?|'([^']*)'?|((?:\\.?|[^"'\\])+)""")
_ESCAPE = re.compile(r"\\x[0-9a-fA-F]{2}|\\.?")
_ESCAPED = {"\\r": "\r", "\\n": "\n", "\\t": "\t", **{f"\\{it}": it for it in " #\\'\"$"}}  # others stay as they are
_NAME = r"[A-Za-z_.]\w*+"
_ESCAPE_OR_VARIABLE = re.compile(rf"\\.|\$(?:({_NAME})|\{{({_NAME})(\[\*\])?(?:-([^}}]{{0,1024}}+))?\}})", re.ASCII)

#: The directives that take an address, a time or a path, with the index of that word.
_ADDRESSES = {"bind": 1, "source": 1, "server": 2, "nameserver": 2}
_DIRECTIVES = {
    **_ADDRESSES,
    **dict.fromkeys(("crt-base", "ca-base", "contimeout", "clitimeout", "srvtimeout"), 1),
    **dict.fromkeys(("timeout", "errorfile"), 2),
}
_WITH_OPTIONS = ("bind", "server", "default-server", "tcp-check", "http-check")
_OPTIONS = ("addr", "port", "source", "inter", "fastinter", "downinter", "slowstart", "crt", "ca-file")
_CRITERIA = ("src", "dst", "src_port", "dst_port")
_MAX_WORDS = 64  # of a line, in HAProxy
_MAX_PROBLEM_LENGTH = 400
_MAX_NAMES = 10  # of the variables in one remark


class _Value(NamedTuple):
    """The value of a variable. `is_foreign`: it comes from the environment of the import, at least in part."""

    text: str
    is_foreign: bool = False
    problem: str = ""  # why the value is unknown
    defaults: frozenset[str] = frozenset()  # the variables whose default, or whose `presetenv`, has given the value


class _Reference(NamedTuple):
    """A variable in a word. `is_list`: its value is split into words. `written` leaves the default value out."""

    name: str
    is_list: bool
    default: str | None
    written: str


_Parts = list[str | _Reference]


class Line(NamedTuple):
    """The words of a line. A word whose variables cannot be expanded stays as it is written."""

    words: tuple[str, ...]
    shown: tuple[str, ...]
    """The words for a remark, without the values of variables."""
    remarks: tuple[tuple[RemarkKind, str], ...] = ()


class Variables:
    """The variables that HAProxy would have at the current line."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._values = {name: _Value(text, is_foreign=True) for name, text in environment.items()}
        self._characters_left = MAX_FILE_BYTES  # a few lines could otherwise double a value until memory runs out

    def set_place(self, file: str, line: int, section: str) -> None:
        """Set the variables by which HAProxy names the current line."""
        self._values |= {".FILE": _Value(file), ".LINE": _Value(str(line)), ".SECTION": _Value(section)}

    def read_line(self, text: str) -> Line:
        """Split a line. If it sets or removes variables, do that too."""
        written = [[*_split_word(it)] for it in _WORD.findall(text) if not it.startswith("#")]
        shown = tuple(map(_show, written))
        if shown[:1] in (("setenv",), ("presetenv",)):
            if len(written) > 2 and (shown[0] == "setenv" or shown[1] not in self._values):
                value = self._join(written[2])
                if shown[0] == "presetenv":
                    value = value._replace(defaults=value.defaults | {shown[1]})
                self._values[shown[1]] = value
            return Line(shown[:2], (*shown[:2], "..."))
        if shown[:1] in (("unsetenv",), ("resetenv",)):
            keeps_named = shown[0] == "resetenv"
            self._values = {name: it for name, it in self._values.items() if (name in shown[1:]) == keeps_named}

        words: list[str] = []
        remarks: list[tuple[RemarkKind, str]] = []
        for parts in written:
            is_plain_address = _is_address(words) and all(isinstance(it, str) for it in parts)
            # HAProxy expands the variables of an address even without quotes.
            words += self._expand([*_split_word(f'"{_show(parts)}"')] if is_plain_address else parts, words, remarks)
        if words and not words[-1] and shown[-1]:  # as in `"${OPTION-}"`
            words.pop()
        return Line(tuple(words), shown, tuple(remarks))

    def _expand(self, parts: _Parts, before: Sequence[str], remarks: list[tuple[RemarkKind, str]]) -> list[str]:
        """Return the words that one word expands to after the words `before`, and add the remarks on it."""
        references = [it for it in parts if isinstance(it, _Reference)]
        if not references:
            return [_show(parts)]
        value = self._join(parts)
        words = value.text.split() if any(it.is_list for it in references) else [value.text]
        problem = value.problem
        if value.is_foreign and not problem:
            names = ", ".join(it.name for it in references if self._look_up(it).is_foreign)
            is_short = len(before) + len(words) <= _MAX_WORDS
            if is_short and all(_may_fill([*before, *words[:index]]) for index in range(len(words))):
                remarks.append((RemarkKind.CHANGED, f"the environment of the import has given the value of {names}"))
            else:
                problem = (
                    f"the import takes only addresses, ports, times and paths from its environment, so not {names}; "
                    "write the value, or use `setenv`"
                )
        if problem:
            remarks.append((RemarkKind.LOST, problem))
            return [_show(parts)]
        if value.defaults:
            names = ", ".join(sorted(value.defaults))
            reason = f"the import has used the default of {names}; check that HAProxy's environment has no other value"
            remarks.append((RemarkKind.CHANGED, reason))
        return words

    def _join(self, parts: _Parts) -> _Value:
        """Return the value of a whole word."""
        values = [self._look_up(it) if isinstance(it, _Reference) else _Value(it) for it in parts]
        problem = "; ".join([*dict.fromkeys(it.problem for it in values if it.problem)])[:_MAX_PROBLEM_LENGTH]
        length = sum(len(it.text) for it in values)
        if length > self._characters_left:
            names = (it.name for it in parts if isinstance(it, _Reference))
            problem = f"the variable {next(names, 'here')} makes the files larger than {MAX_FILE_BYTES >> 20} MiB"
        if problem:
            return _Value("", problem=problem)
        self._characters_left -= length
        is_foreign = any(it.is_foreign for it in values)
        defaults = frozenset(sorted({name for it in values for name in it.defaults})[:_MAX_NAMES])
        return _Value("".join(it.text for it in values), is_foreign=is_foreign, defaults=defaults)

    def _look_up(self, reference: _Reference) -> _Value:
        if reference.name in self._values:
            return self._values[reference.name]
        if reference.default is not None:
            return _Value(reference.default, defaults=frozenset([reference.name]))
        return _Value("", problem=f"the variable {reference.name} is not set")


def _is_address(before: Sequence[str]) -> bool:
    """Return whether the word after these is the address of a socket."""
    if not before:
        return False
    is_option = before[0] in _WITH_OPTIONS and before[-1] in ("addr", "source")
    return is_option or _ADDRESSES.get(before[0]) == len(before)


def _may_fill(before: Sequence[str]) -> bool:
    """Return whether the word after these is an address, a port, a time or a path."""
    if not before:
        return False
    if _DIRECTIVES.get(before[0]) == len(before) or before == ["tcp-request", "inspect-delay"]:
        return True
    if before[0] in _WITH_OPTIONS:
        return before[-1] in _OPTIONS and (not before[0].endswith("-check") or before[1] == "connect")
    braces = [index for index, word in enumerate(before) if word in ("{", "}")]
    if before[0] == "acl":
        condition = before[2:]
    elif braces and before[braces[-1]] == "{":
        condition = before[braces[-1] + 1 :]
    else:
        return False
    return bool(condition) and (condition[0] in _CRITERIA or condition[-1] == "-f")


def _split_word(word: str) -> Iterator[str | _Reference]:
    """Yield the texts and the variables of a word. Variables need double quotes."""
    for double_quoted, single_quoted, plain in _PIECE.findall(word):
        start = 0
        for found in _ESCAPE_OR_VARIABLE.finditer(double_quoted):
            if name := found[1] or found[2]:
                yield _unescape(double_quoted[start : found.start()])
                written = found[0] if found[4] is None else f"${{{name}}}"
                yield _Reference(name, bool(found[3]), found[4], written)
                start = found.end()
        yield single_quoted or _unescape(plain or double_quoted[start:])


def _show(parts: _Parts) -> str:
    return "".join(it.written if isinstance(it, _Reference) else it for it in parts)


def _unescape(text: str) -> str:
    return _ESCAPE.sub(lambda it: chr(int(it[0][2:], 16)) if len(it[0]) == 4 else _ESCAPED.get(it[0], it[0]), text)
