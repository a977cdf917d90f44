"""Runs `kubevip import`, which converts the files of keepalived, HAProxy or MetalLB into a kubevip configuration.

The reader of each format adds to one `Draft` (the configuration under construction), and leaves a remark for each line
that it cannot convert exactly. The result is then validated as `kubevip check` would do. A provider is a feature that a
plugin supplies, such as an election or a proxy.
"""

from __future__ import annotations

import os
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import evolve

from kubevip import Kind, Severity
from kubevip.cli import Options, installed_providers, survey
from kubevip.errors import ConfigError
from kubevip_import._draft import Draft, RemarkKind
from kubevip_import._files import file_error, read_file
from kubevip_import._haproxy.format import HAPROXY
from kubevip_import._keepalived.format import KEEPALIVED
from kubevip_import._metallb import convert_metallb, is_metallb
from kubevip_import._writing import list_providers, summarize, write_draft

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from kubevip import Problem
    from kubevip.cli import Survey
    from kubevip_import._draft import Format
    from kubevip_import._files import File

#: In the order of conversion: a later format may refer to the virtual IPs of an earlier one.
FORMATS = (KEEPALIVED, HAPROXY)


def run_import(arguments: Sequence[str]) -> int:
    """Print the configuration, and a summary to stderr; return 1 if a line is lost or `check` refuses the result.

    Errors that `check` finds only on this machine are printed, and do not change the exit status.

    :raises ConfigError: when a file cannot be read, or is of no known format.
    """
    files = [_read_argument(argument) for argument in arguments]
    if len(files) == 1 and is_metallb(files[0].text):
        text, remarks = convert_metallb(files[0])
        sys.stdout.write(text)
        sys.stderr.writelines(f"{line}\n" for line in remarks)
        return int(bool(remarks))

    draft = convert(files)
    sys.stdout.write(write_draft(draft))
    has_plugins = _are_plugins_installed(draft)
    unmarked = write_draft(evolve(draft, lost_restrictions=[]))
    errors, local = _check(unmarked) if has_plugins else ([], [])
    lines = [*summarize(draft), *(f"`kubevip check` refuses {error}" for error in errors)]
    lines += [f"on this machine only; see to it on each node: {it}" for it in local]
    if not has_plugins:
        lines.append("this machine lacks extras that the result needs; run `kubevip check` on a node")
    sys.stdout.flush()
    sys.stderr.writelines(f"{line}\n" for line in lines)
    return int(bool(errors) or any(remark.kind is RemarkKind.LOST for remark in draft.remarks))


def convert(files: Sequence[File]) -> Draft:
    """Return the draft of a configuration that replaces the files.

    :raises ConfigError: when a file is of no known format.
    """
    formats = [_recognize(file) for file in files]
    draft = Draft(formats=frozenset(it.name for it in formats), files=tuple(file.name for file in files))
    for wanted in FORMATS:
        matching = [file for file, found in zip(files, formats, strict=True) if found is wanted]
        if matching:
            wanted.convert(matching, draft)
    return draft


def _read_argument(argument: str) -> File:
    """Read the file that an argument names, which is either FILE or HOST=FILE."""
    machine, has_machine, path = argument.partition("=")
    if has_machine and not os.path.lexists(argument):
        return read_file(Path(path), machine=machine)
    return read_file(Path(argument))


def _recognize(file: File) -> Format:
    found = next((it for it in FORMATS if it.recognizes(file.text)), None)
    if found:
        return found
    known = " or ".join(it.name for it in FORMATS)
    message = "is of MetalLB; convert it alone" if is_metallb(file.text) else f"is no configuration of {known}"
    raise file_error(file.name, message)


def _are_plugins_installed(draft: Draft) -> bool:
    installed = installed_providers()
    return all(name in installed[kind] for kind, name in list_providers(draft))


def _check(text: str) -> tuple[list[str], list[str]]:
    """Return the errors of `kubevip check` as two lists: those on any machine, and those only on this machine."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "config.yaml")
        path.write_text(text)
        try:
            result = survey(Options(config=path), is_about_file=True)
        except ConfigError as error:
            return _show(error.problems), []
    if result.is_refused:
        return _show(result.errors), []
    everywhere = _list_problems_elsewhere(result)
    local = [it for it in result.errors if it.message not in everywhere]
    return _show(it for it in result.errors if it not in local), _show(local)


def _list_problems_elsewhere(result: Survey) -> set[str]:
    """Return the errors that proxies and elections report on any machine. Other providers only check this machine."""
    messages: set[str] = set()
    for answer in result.answers:
        describe = answer.instance.provider.describe
        if describe is not None and answer.instance.kind in (Kind.PROXY, Kind.ELECTION):
            problems = describe(answer.instance.config, evolve(answer.outlook, asker="elsewhere")).problems
            messages.update(it.message for it in problems if it.severity is Severity.ERROR)
    return messages


def _show(problems: Iterable[Problem]) -> list[str]:
    return [f"line {it.place.line}: {it.message}" for it in problems]
