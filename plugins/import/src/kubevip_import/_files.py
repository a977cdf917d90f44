"""Reads an input file of `kubevip import`, such as keepalived.conf or haproxy.cfg.

Such files are often copied from web pages or Windows machines. So the reader accepts UTF-8, UTF-16 and Latin-1, any
line endings, and typographic quotes.
"""

from __future__ import annotations

import codecs
import re
from pathlib import Path

from attrs import frozen

from kubevip import Place, Problem
from kubevip.errors import ConfigError

MAX_FILE_BYTES = 4 << 20
_UTF_16_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_LINE_END = re.compile(r"\r+\n?")
_ASCII_REPLACEMENTS = {
    0x201C: '"',
    0x201D: '"',
    0x2018: "'",
    0x2019: "'",
    0xA0: " ",
    0x200B: None,
    0xFEFF: None,
    0x1A: None,
}


@frozen(kw_only=True)
class File:
    """The text of an input file. `machine` is the host that the file belongs to, if the user wrote HOST=FILE."""

    name: str
    text: str
    machine: str = ""
    verbatim: str = ""
    """The text before characters were repaired, with the same lines; "" if the file's own program could not read it."""


def read_file(path: Path, machine: str = "") -> File:
    """Return a file; "-" is standard input.

    :raises ConfigError: when it cannot be read, or is too large.
    """
    try:
        with open(0 if str(path) == "-" else path, "rb", closefd=str(path) != "-") as file:
            data = file.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise file_error(str(path), f"cannot be read: {error.strerror}") from None
    if len(data) > MAX_FILE_BYTES:
        raise file_error(str(path), f"is larger than {MAX_FILE_BYTES >> 20} MiB")
    text = _LINE_END.sub("\n", _decode(data)).translate(_ASCII_REPLACEMENTS)
    verbatim = "" if data.startswith(_UTF_16_MARKS) else _LINE_END.sub("\n", data.decode(errors="replace"))
    return File(name=str(path), text=text, machine=machine, verbatim=verbatim)


def file_error(name: str, message: str) -> ConfigError:
    """Return an error about a whole file."""
    return ConfigError([Problem(place=Place(file=name), message=message)])


def _decode(data: bytes) -> str:
    if data.startswith(_UTF_16_MARKS):
        return data.decode("utf-16", errors="replace")
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data.decode("cp1252", errors="replace")
