"""Copies of this installation, between which a daemon upgrades."""

from __future__ import annotations

import shutil
from pathlib import Path

from tests.support.checkout import PARTS, list_sources

from kubevip_keeper._protocol import HANDOVER_VARIABLE


def install(directory: Path, version: str, pause_seconds: float = 0.0) -> None:
    """Have every package of kubevip in a directory, as pip would put it there.

    An upgrade to this version takes `pause_seconds` longer.
    """
    for source in (source for part in PARTS for source in list_sources(part)):
        shutil.copytree(source, directory, dirs_exist_ok=True)
    with (directory / "kubevip" / "_version.py").open("a") as module:
        module.write(f'__version__ = "{version}"\n')
        if pause_seconds:
            module.write(f"import os, time\nif {HANDOVER_VARIABLE!r} in os.environ:\n    time.sleep({pause_seconds})\n")


def use(current: Path, directory: Path) -> None:
    """Have daemons and commands that look there find another version."""
    current.with_suffix(".new").symlink_to(directory)
    current.with_suffix(".new").replace(current)
