"""Parses keepalived.conf(5) for `kubevip import`: blocks, quotes, comments, includes, parameters and `@machine` lines.

The result is a tree of `Statement`s, each of which is one line split into words. The parser continues after an error,
and records a remark in the `Draft`, which the user sees as a comment in the output.
"""

from __future__ import annotations

import glob
import re
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip.errors import ConfigError
from kubevip_import._draft import RemarkKind
from kubevip_import._files import MAX_FILE_BYTES, read_file
from kubevip_import._statement import Statement

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from kubevip_import._draft import Draft
    from kubevip_import._files import File

TOP_LEVEL = ("global_defs", "vrrp_instance", "vrrp_script", "vrrp_sync_group", "vrrp_track_process", "virtual_server")

_BEFORE_COMMENT = re.compile(r'(?:"(?:\\.|[^"\\])*"?|\\.?|[^"\\#!])*')
# keepalived splits a line in two ways (lib/parser.c). Usually only double quotes are special, and they begin a new
# word. In a line with a command, single quotes and backslashes are special too, as in a shell.
_WORD = re.compile(r'[{}]|"[^"]*"?|(?:\$\{\w*\}|[^\s"{}])+')
_PASSWORD_WORD = re.compile(r'"[^"]*"?|[^\s"]+')  # a brace may be part of a password
_COMMAND_WORD = re.compile(r"""[{}]|(?:"(?:\\.|[^"\\])*"?|'[^']*'?|\\.?|\$\{\w*\}|[^\s"'\\{}])+""")
_HAS_COMMAND = re.compile(r"(?:^|\{)\s*(?:script|notify\w*|misc_path)\s")
_HAS_PASSWORD = re.compile(r"\bauth_pass\s")
_HAS_UNCLEAR_PASSWORD = re.compile(r"auth_pass\s+\S*(?:[{}]|\\[#!])")
_ESCAPED_COMMENT = re.compile(r"\\([#!])")
_PIECE = re.compile(r""""((?:\\.|[^"\\])*)"?|'([^']*)'?|\\(.?)""")
_CONDITION = re.compile(r"@(\^?)(\S+)\s*(.*)")
_DEFINITION = re.compile(r"\$([A-Za-z_]\w*)=(.*)", re.DOTALL)
_PARAMETER = re.compile(r"\$\{(\w+)\}|\$(\w+)(?=\s|$)")
_MAX_DEPTH = 8
_MAX_LINE_LENGTH = 1 << 14
_MIN_LINE_COST = 64  # each line costs at least this much of the budget that stops runaway includes and parameters


class Reader:
    """Reads the file of one machine. `root` holds the statements; `machines` are the names that `@` lines have."""

    def __init__(self, machine: str, draft: Draft) -> None:
        self.root = Statement(())
        self.machines: dict[str, None] = {}
        self._machine = machine.partition(".")[0]
        self._draft = draft
        self._open = [self.root]  # the stack of open blocks
        self._parameters = dict[str, str]()
        self._budget = 2 * MAX_FILE_BYTES
        self._reading: list[Path] = []  # the stack of included files, to detect a cycle

    def read(self, file: File, depth: int = 0) -> None:
        """Add the statements of a file, and of the files that it includes."""
        self._reading.append(Path(file.name).resolve())
        verbatim = dict(_join_lines(file.verbatim))
        for number, line in _join_lines(file.text):
            place = Statement(tuple(line.split()), file.name, number)
            if _HAS_PASSWORD.search(line) and verbatim.get(number, line).strip() != line:
                reason = "this line has a typographic quote, an unusual space, or bytes that are not UTF-8, which "
                self._draft.remark(RemarkKind.LOST, place, reason + "keepalived sends; use an ASCII password in both")
            elif _HAS_UNCLEAR_PASSWORD.match(line):
                reason = (
                    "keepalived does not send a password with a brace, \\# or \\! as it is written; change it in both"
                )
                self._draft.remark(RemarkKind.LOST, place, reason)
            self._read_line(line, place, depth)
        self._reading.pop()

    def _read_line(self, line: str, place: Statement, depth: int) -> None:
        self._budget -= max(len(line), _MIN_LINE_COST)
        if depth > _MAX_DEPTH or len(line) > _MAX_LINE_LENGTH or self._budget < 0:
            self._draft.remark_lost(place, "too long, or includes and parameters nest too deeply")
        elif condition := _CONDITION.fullmatch(line.partition("\n")[0]):
            self.machines[condition[2]] = None
            if (condition[2] == self._machine) != bool(condition[1]):
                self._read_line(line[condition.start(3) :], place, depth)
        elif definition := _DEFINITION.fullmatch(line):
            self._parameters[definition[1]] = definition[2].strip()
        elif (filled := _PARAMETER.sub(lambda it: self._parameters.get(it[1] or it[2], it[0]), line)) != line:
            for part in filled.split("\n"):
                if self._budget >= 0:
                    self._read_line(part.strip(), place, depth + 1)
        elif re.match(r"include[rmwba]?\s", line):
            self._include(_unquote(line.split(None, 1)[1]), place, depth)
        elif _HAS_COMMAND.search(line):
            self._add_words(_COMMAND_WORD.findall(line), _unquote, place)
        else:
            pattern = _PASSWORD_WORD if _HAS_PASSWORD.match(line) else _WORD
            self._add_words(pattern.findall(line), _read_word, place)

    def _include(self, pattern: str, place: Statement, depth: int) -> None:
        patterns = [pattern.replace("\0", "")]
        choice = re.fullmatch(r"(.*)\{([^{}]*)\}(.*)", patterns[0])
        if choice:
            patterns = [choice[1] + it + choice[3] for it in choice[2].split(",")]
        directory = Path(place.file).parent
        paths = [directory / name for it in patterns for name in sorted(glob.glob(it, root_dir=directory))]
        if not paths:
            kind = (
                RemarkKind.LEFT_OUT if "*" in pattern and Path(directory, pattern).parent.is_dir() else RemarkKind.LOST
            )
            self._draft.remark(kind, place, "no such file here; run the import where the included files are")
        for path in paths:
            try:
                if path.resolve() in self._reading:
                    self._draft.remark_lost(place, "the file includes itself")
                elif path.is_file() and self._budget >= 0:
                    self.read(read_file(path), depth + 1)
            except ConfigError as error:
                self._draft.remark_lost(place, str(error))

    def _add_words(self, tokens: list[str], read_word: Callable[[str], str], place: Statement) -> None:
        words: list[str] = []
        for token in (*tokens, "\n"):
            if token not in ("{", "}", "\n"):
                words.append(read_word(token))
                continue
            if words:
                self._add_statement(words, place)
                words = []
            block = self._open[-1]
            if token == "{" and block.children and len(self._open) <= _MAX_DEPTH:  # the brace may be on its own line
                self._open.append(block.children[-1])
            elif token == "}" and block is not self.root:
                self._open.pop()
            elif token != "\n":
                self._draft.remark(RemarkKind.LEFT_OUT, place, "this brace belongs to no block")

    def _add_statement(self, words: list[str], place: Statement) -> None:
        if not words[0].startswith("auth_"):  # keepalived takes a semicolon for a part of the password or its type
            words = [*words[:-1], words[-1].removesuffix(";")] if words[-1] != ";" else words[:-1] or words
        statement = Statement(tuple(words), place.file, place.line)
        if statement.begins(*TOP_LEVEL) and len(self._open) > 1:
            self._draft.remark(RemarkKind.CHANGED, statement, "a brace is missing above this line; the block ends here")
            statement.is_handled = False
            self._open = [self.root]
        self._open[-1].children.append(statement)


def _join_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield each line without its comment, and its number; a backslash at its end continues it."""
    parts: list[str] = []
    for number, whole in enumerate([*text.split("\n"), ""], 1):
        found = _BEFORE_COMMENT.match(whole)
        line = found[0].strip() if found else ""
        parts.append(line.removesuffix("\\"))
        if not line.endswith("\\"):
            if any(parts):
                is_definition = "=" in parts[0] and "$" in parts[0]  # a parameter may expand to several lines
                separator = "\n" if is_definition else " "
                yield number - len(parts) + 1, separator.join(parts).strip()
            parts = []


def _read_word(token: str) -> str:
    return token.strip('"') if token.startswith('"') else _ESCAPED_COMMENT.sub(r"\1", token)


def _unquote(token: str) -> str:
    return _PIECE.sub(lambda it: re.sub(r"\\(.)", r"\1", it[1]) if it[1] is not None else it[2] or it[3] or "", token)
