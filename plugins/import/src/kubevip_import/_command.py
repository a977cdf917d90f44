"""Runs `kubevip import`: hands each file to the reader of its format, prints the result, and sums it up."""

from __future__ import annotations

import os
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip.cli import Options, survey
from kubevip.errors import ConfigError
from kubevip_import._draft import Draft, Fate
from kubevip_import._files import file_error, read_file
from kubevip_import._haproxy.format import HAPROXY
from kubevip_import._keepalived.format import KEEPALIVED
from kubevip_import._metallb import convert_metallb, is_metallb
from kubevip_import._writing import summarize, write_draft

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip_import._draft import Format
    from kubevip_import._files import File

#: In the order of conversion: a later format may refer to the virtual IPs of an earlier one.
FORMATS = (KEEPALIVED, HAPROXY)
_FILE_KEYS = frozenset({"certificates", "certificateFolder", "caFile", "clientCaFile"})


def run_import(arguments: Sequence[str]) -> int:
    """Print the configuration, and a summary to stderr; return 1 if a line is lost or `check` refuses the result.

    :raises ConfigError: when a file cannot be read, or is of no known format.
    """
    files = [_read_argument(argument) for argument in arguments]
    if len(files) == 1 and is_metallb(files[0].text):
        text, remarks = convert_metallb(files[0])
        sys.stdout.write(text)
        sys.stderr.writelines(f"{line}\n" for line in remarks)
        return int(bool(remarks))
    draft = convert(files)
    text = write_draft(draft)
    sys.stdout.write(text)
    errors, missing = _check(text)
    lines = [*summarize(draft), *(f"`kubevip check` refuses {error}" for error in errors)]
    lines += [f"not on this machine, but needed on each node: {it}" for it in missing]
    sys.stdout.flush()
    sys.stderr.writelines(f"{line}\n" for line in lines)
    return int(bool(errors) or any(remark.fate is Fate.LOST for remark in draft.remarks))


def convert(files: Sequence[File]) -> Draft:
    """Return the draft of a configuration that replaces the files.

    :raises ConfigError: when a file is of no known format.
    """
    formats = [_recognize(file) for file in files]
    draft = Draft(formats=frozenset(it.name for it in formats), files=tuple(file.name for file in files))
    for wanted in FORMATS:
        if own := [file for file, found in zip(files, formats, strict=True) if found is wanted]:
            wanted.convert(own, draft)
    return draft


def _read_argument(argument: str) -> File:
    machine, has_machine, path = argument.partition("=")
    if has_machine and not os.path.lexists(argument):
        return read_file(Path(path), machine=machine)
    return read_file(Path(argument))


def _recognize(file: File) -> Format:
    if found := next((it for it in FORMATS if it.recognizes(file.text)), None):
        return found
    known = " or ".join(it.name for it in FORMATS)
    message = "is of MetalLB; convert it alone" if is_metallb(file.text) else f"is no configuration of {known}"
    raise file_error(file.name, message)


def _check(text: str) -> tuple[list[str], list[str]]:
    """Return the errors that `kubevip check` finds in a configuration, and apart those about files that it names."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "config.yaml")
        path.write_text(text, encoding="utf-8")
        try:
            errors = survey(Options(config=path), is_about_file=True).errors
        except ConfigError as error:
            errors = error.problems
    found: tuple[list[str], list[str]] = [], []
    for problem in errors:
        found[not _FILE_KEYS.isdisjoint(problem.place.path)].append(f"line {problem.place.line}: {problem.message}")
    return found
