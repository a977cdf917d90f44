"""Parses haproxy.cfg for `kubevip import`: sections, lines, options and times (configuration manual, 2.1).

The result is a tree of `Statement`s, each of which is one line split into words. Directives that newer HAProxy versions
have removed are translated into the current syntax.
"""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING

from kubevip_import._draft import RemarkKind
from kubevip_import._haproxy.directives import RENAMED
from kubevip_import._haproxy.variables import Variables
from kubevip_import._statement import Statement

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from kubevip_import._draft import Draft
    from kubevip_import._files import File

PROXIES = ("frontend", "backend", "listen")
_OTHER_SECTIONS = (
    "global",
    "defaults",
    "resolvers",
    "userlist",
    "peers",
    "mailers",
    "cache",
    "program",
    "ring",
    "http-errors",
    "log-forward",
    "fcgi-app",
    "crt-store",
    "acme",
    "traces",
    "log-profile",
    "healthcheck",
    "namespace_list",
)

#: The two words of a `reqrep` whose first group keeps the method, and whose second keeps the rest of the line.
_OLD_REWRITE = re.compile(r"\^\(\[\^ :?\][*+](?:\) | (?P<slash>/)\))(?P<pattern>\S*)\n\\1(?(slash)| )(?P<to>\S*)\\2")
_UNITS = {"us": 1e-6, "ms": 1e-3, "": 1e-3, "s": 1, "m": 60, "h": 3600, "d": 86400}
_MAX_TIMEOUT_SECONDS = 24 * 86400  # HAProxy's maximum; it stands in for "never", which kubevip lacks


class UnsupportedError(Exception):
    """kubevip cannot test the condition of a rule, or cannot do its action; the message says why."""


def read_sections(files: Iterable[File], draft: Draft) -> tuple[Statement, list[tuple[RemarkKind, Statement, str]]]:
    """Return a statement whose children are the sections of all files, and any lines before the first section.

    Also return the remarks on variables, which matter only if their line is converted.
    """
    root = Statement(())
    block = root
    variables = Variables(os.environ)
    remarks: list[tuple[RemarkKind, Statement, str]] = []
    for file in files:
        for number, text in enumerate(file.text.split("\n"), 1):
            variables.set_place(file.name, number, block.word(1) or block.word(0))
            line = variables.read_line(text)
            words = line.words
            if not words:
                continue
            if line.shown != words:
                draft.shown_words[file.name, number] = line.shown
            statement = _modernize(Statement(words, file.name, number))
            remarks += [(kind, statement, reason) for kind, reason in line.remarks]
            if words[0] in PROXIES or words[0] in _OTHER_SECTIONS:
                block = statement
                root.children.append(block)
            else:
                block.children.append(statement)
    return root, remarks


def read_options(line: Statement, start: int, arguments: Mapping[str, int]) -> Statement:
    """Return a copy of a line whose children are its options, beginning with the word at `start`.

    For example, `server web1 10.0.0.5:80 check inter 2s` with `start` 3 gets the children `check` and `inter 2s`.

    :param arguments: the number of arguments of each option. An unknown option has none.
    """
    copy = Statement(line.words, line.file, line.line)
    words = iter(line.words[start:])
    for word in words:
        option = (word, *(next(words, "") for _ in range(arguments.get(word.partition("(")[0], 0))))
        copy.children.append(Statement(option, line.file, line.line))
    return copy


def read_timeout(proxy: Statement, names: Sequence[str], draft: Draft) -> float:
    """Return the first of some timeouts that a proxy has, in seconds. Without any, HAProxy waits for ever.

    For example, the names `("queue", "connect")` select `timeout queue 10s`, or else `timeout connect 5s`.
    """
    times = [read_seconds(proxy.last(f"timeout {it}"), draft) for it in names]
    return next(filter(None, times), _MAX_TIMEOUT_SECONDS)


def read_seconds(statement: Statement | None, draft: Draft) -> float | None:
    """Return the time of a line such as `timeout client 30s`, in seconds; None if missing, 0 or invalid."""
    if statement is None:
        return None
    found = re.fullmatch(r"([0-9]{1,10})(?:(us|ms|s|m|h|d)[a-z]*)?", statement.words[-1])
    if found:  # 15min is 15m
        return round(int(found[1]) * _UNITS[found[2] or ""], 6) or None
    draft.remark(RemarkKind.LOST, statement, "expected a time like 5s")
    return None


def _modernize(line: Statement) -> Statement:
    """Translate a removed directive into the current syntax: `option forceclose` becomes `option httpclose`."""
    if line.begins("option forceclose"):
        return Statement(("option", "httpclose"), line.file, line.line, written=line.words)
    if line.begins("reqrep") and (found := _OLD_REWRITE.fullmatch("\n".join(line.words[1:3]))):
        pattern = found["slash"] or ""
        to = f"{found['slash'] or ''}{found['to']}"
        words = ("http-request", "replace-uri", f"^{pattern}{found['pattern']}", rf"{to}\1", *line.words[3:])
        return Statement(words, line.file, line.line, written=line.words)
    if line.word(0) not in RENAMED:
        return line
    name, _, value = line.word(1).partition(":")
    rest = (name, value.strip(), *line.words[2:]) if line.word(0).endswith("add") else line.words[1:]
    return Statement((*RENAMED[line.word(0)].split(), *rest), line.file, line.line, written=line.words)
