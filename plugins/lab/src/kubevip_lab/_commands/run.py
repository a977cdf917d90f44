"""Runs a subcommand of `kubevip lab`, which tests kubevip in a network of namespaces on this machine.

`run_command` creates a temporary directory for the nodes' files, runs the subcommand in a sandbox (a child process with
its own namespaces), and prints the result. If the run fails, it also prints the end of each node's log.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import sys
import tempfile
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kubevip.errors import KubevipError, NotPermittedError
from kubevip_lab._commands.subcommands import COMMANDS, keep_up
from kubevip_lab._network.sandbox import INTERRUPTED, Interrupted, call
from kubevip_lab._rounds.show import open_show
from kubevip_lab._subjects.bird import find_bird
from kubevip_lab._subjects.nginx import find_nginx
from kubevip_lab._subjects.peers import PEERS

if TYPE_CHECKING:
    import argparse
    from collections.abc import Generator

KEEP = "keep"
"""If a run directory contains a file of this name, the directory is kept until the next run."""

_PREFIX = "kubevip-lab-"

_LOG_LINES = 15


@contextmanager
def run_directory() -> Generator[Path]:
    """Create a private temporary directory, and remove it afterwards unless it contains the file `KEEP`.

    First remove the directories of this user's finished runs, which were kept or left by a crash. A run is finished
    when its lock is free, because the kernel releases the lock when the last process of the run exits.
    """
    for path in Path(tempfile.gettempdir()).glob(f"{_PREFIX}*"):
        _remove_if_ended(path)
    path = Path(tempfile.mkdtemp(prefix=_PREFIX))
    lock = os.open(path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield path
    finally:
        if not (path / KEEP).exists():
            shutil.rmtree(path)
        os.close(lock)


def _remove_if_ended(path: Path) -> None:
    with suppress(OSError):
        if path.is_symlink() or path.stat().st_uid != os.geteuid():
            return
        lock = os.open(path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            shutil.rmtree(path)
        finally:
            os.close(lock)


def run_command(args: argparse.Namespace) -> int:
    """Run the subcommand in a sandbox, and return its exit status.

    If a failover fails or the lab cannot start, show the end of each node's log and keep the run directory until the
    next run.

    :raises NotPermittedError: the machine refuses namespaces or interfaces, or lacks a program.
    :raises KubevipError: the nodes did not get ready.
    """
    peer = getattr(args, "against", None)
    if peer:
        PEERS[peer].find()
    if "nginx" in (getattr(args, "fault", None) or ()):
        find_nginx()
    if getattr(args, "announce", None) == "bgp":
        find_bird()
    with run_directory() as directory:
        try:
            outcome = call(partial(_in_sandbox, args, directory))
        except Interrupted:
            return INTERRUPTED
        except NotPermittedError:
            raise
        except KubevipError:
            _show_logs(directory)
            raise
        finally:
            if getattr(args, "logs", None):
                _copy_logs(directory, Path(args.logs))
        if "report" in outcome and args.json:
            print(json.dumps(outcome["report"], indent=2))
        if not outcome["is_good"]:
            _show_logs(directory)
        return 0 if outcome["is_good"] else 1


def _in_sandbox(args: argparse.Namespace, directory: Path) -> dict[str, Any]:
    """Build the lab and run the subcommand; return `is_good` and perhaps a `report`."""
    if args.lab_command == "up":
        keep_up(args, directory)
        return {"is_good": True}
    with open_show(is_quiet=args.json, is_table=args.lab_command in ("demo", "failover")) as show:
        result = COMMANDS[args.lab_command](args, directory, show)
        for line in result.summary():
            show.report_progress(line)
        return {"is_good": result.is_good, "report": result.report()}


def _copy_logs(directory: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    for path in (*directory.rglob("*.log"), *directory.rglob("round-*.txt"), *directory.glob("*-status.json")):
        destination = target / path.relative_to(directory)
        destination.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, destination)


def _show_logs(directory: Path) -> None:
    (directory / KEEP).touch()
    print(f"The nodes' files and logs are in {directory} until the next run.", file=sys.stderr)
    for log in sorted(directory.rglob("*.log")):
        lines = log.read_text(errors="replace").splitlines()
        alarming = [line for line in lines[:-_LOG_LINES] if " WARNING " in line or " ERROR " in line]
        shown = (f"--- {log.relative_to(directory)}", *alarming[:_LOG_LINES], *lines[-_LOG_LINES:])
        print(*shown, sep="\n", file=sys.stderr)
