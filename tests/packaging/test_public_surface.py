"""Nothing that others build on leaves by accident."""

from __future__ import annotations

import subprocess
import sys

import pytest
from tests.packaging.public_surface import LIST, is_of_the_core
from tests.support.checkout import ROOT


@pytest.mark.process
def test_public_surface_is_as_written_down() -> None:
    """In a process of its own, as tests may have loaded plugins of theirs."""
    command = [sys.executable, "-m", "tests.packaging.public_surface"]
    root = ROOT
    done = subprocess.run(command, capture_output=True, text=True, cwd=root, timeout=60, check=True)
    listed, found = set(LIST.read_text().splitlines()), set(done.stdout.splitlines())
    assert sorted(listed - found) == [], "these names are promised to others; keep them"
    new = sorted(filter(is_of_the_core, found - listed))
    assert new == [], f"new names: write them down with python {' '.join(command[1:])} --write"
