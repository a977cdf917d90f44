"""`kubevip edit` opens a copy of the cluster's configuration in an editor, and applies it when the user agrees.

The members are locked only for each run of `apply`, and never while the user types, because the renewal of a
certificate may need them meanwhile. The copy is removed only if it is applied or unchanged.
"""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
import sys
from functools import cache
from pathlib import Path
from tempfile import mkdtemp
from typing import TYPE_CHECKING

import anyio
from attrs import evolve

from kubevip import save_file
from kubevip.cli import options_from
from kubevip.errors import ConfigError, KubevipError
from kubevip.status import list_some, redact
from kubevip_cluster._commands.apply import ConflictError, Request, apply, fetch_replaceable, print_now
from kubevip_cluster._commands.members import list_members
from kubevip_cluster._commands.proposal import read_file
from kubevip_cluster._commands.sessions import UnchangedError
from kubevip_cluster._versions.version import VersionError

if TYPE_CHECKING:
    import argparse
    from collections.abc import Sequence

    from kubevip.cli import Options
    from kubevip.control import Client
    from kubevip_cluster._versions.version import Version

_EDITOR_VARIABLES = ("SUDO_EDITOR", "VISUAL", "EDITOR")  # in the order of sudoedit(8)
_DEFAULT_EDITORS = ("editor", "vi")
_ANSWERS = ("yes", "no", "edit")


class AbortedError(KubevipError):
    """The user or the editor has ended the command before it changed anything."""


def run(parsed: argparse.Namespace, client: Client) -> None:
    """Let the user edit a copy until it is applied, or the user gives up."""
    members = list_members(client)
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise KubevipError("`kubevip edit` needs a terminal: use `ssh -t`, or `kubevip apply FILE` in a script")
    editor = _find_editor()
    base = anyio.run(fetch_replaceable, members, client)

    original = base.write_text(members.config_file.parent)
    # Only this user may enter the directory, because the file may have secrets.
    directory = Path(mkdtemp(prefix=f"kubevip-edit-of-version-{base.number}-"))
    copy = directory / members.config_file.name
    options = options_from({**vars(parsed), "config": copy, "node": members.own.name}, os.environ)
    save_file(copy, original)
    try:
        is_done = False
        while not is_done:
            _run_editor(editor, copy)
            if _has_content(copy, original):
                print("The file is unchanged, so nothing was applied. A graphical editor may need the option --wait.")
                break
            is_done = _offer(options, base, client)
    except BaseException:
        if _has_content(copy, original):
            _remove(copy)
        else:
            print(f"Your text is kept in {copy}", file=sys.stderr)
        raise
    _remove(copy)


def _remove(copy: Path) -> None:
    """Remove the copy with its directory, unless the editor has saved more than a backup there."""
    others = {it.name for it in copy.parent.iterdir()} - {copy.name, f"{copy.name}~"}
    if others:
        print(f"The editor has also saved {list_some(sorted(others))}, so {copy.parent} is kept.", file=sys.stderr)
    else:
        shutil.rmtree(copy.parent)


def _offer(options: Options, base: Version, client: Client) -> bool:
    """Validate the copy, show its changes, and apply it if the user agrees. Return False to open the editor again."""
    print_once = cache(print_now)  # the real run finds the same changes and warnings as the dry run
    try:
        request = Request(file=read_file(options), base=base, show=print_once)
        if not anyio.run(apply, list_members(client), evolve(request, is_dry_run=True), client):
            return True
        answer = _ask("Apply this change? [y]es, [n]o, [e]dit again: ")
        if answer == "yes":
            anyio.run(apply, list_members(client), request, client)
    except ConflictError:  # no further edit of this copy could be applied
        raise
    except (ConfigError, UnchangedError, VersionError) as error:
        print(redact(str(error)), file=sys.stderr)
        answer = "no" if _ask("Edit the file again? [Y/n] ", default="yes") == "no" else "edit"
    if answer == "no":
        raise AbortedError(
            f"nothing was applied. `kubevip apply FILE` applies that file later, but undoes any version after "
            f"{base.number}, so test it with --dry-run"
        )
    return answer == "yes"


def _ask(question: str, default: str = "") -> str:
    """Return one of `_ANSWERS`. The end of the input means "no"."""
    while True:
        print(question, end="", flush=True)
        line = ""
        try:
            line = sys.stdin.readline()
        finally:
            if not line:  # Ctrl-C and Ctrl-D end no line
                print()
        if not line:
            return "no"
        typed = line.strip().lower() or default
        for answer in _ANSWERS:
            if typed and answer.startswith(typed):
                return answer


def _find_editor() -> Sequence[str]:
    """Return the command of the user's editor, which may have arguments."""
    for variable in _EDITOR_VARIABLES:
        try:
            words = shlex.split(os.environ.get(variable, ""))
        except ValueError as error:
            raise KubevipError(f"{variable}: {str(error).lower()}") from None
        if words and not shutil.which(words[0]):
            raise KubevipError(f"{variable}: there is no program {words[0]!r}; install it, or name another editor")
        if words:
            return words
    for name in _DEFAULT_EDITORS:
        if shutil.which(name):
            return [name]
    raise KubevipError("there is no editor: install one, or name it in the variable EDITOR")


def _run_editor(editor: Sequence[str], copy: Path) -> None:
    # While the editor runs, Ctrl-C and Ctrl-\ are its keys. Unlike SIG_IGN, it does not inherit a handler.
    handlers = {it: signal.signal(it, lambda *_: None) for it in (signal.SIGINT, signal.SIGQUIT)}
    try:
        status = subprocess.run([*editor, copy], check=False).returncode
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    if status:
        raise AbortedError(f"{editor[0]} has ended with status {status}, so nothing was applied")


def _has_content(file: Path, content: bytes) -> bool:
    return file.is_file() and file.read_bytes() == content
