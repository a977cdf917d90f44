"""The packages' Python for 32-bit ARM under qemu, where `make armhf` has unpacked both."""

import os
import shutil
from pathlib import Path

import pytest
from tests.support.checkout import ROOT

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kubevip" / "armhf"
PYTHON = CACHE / f"python{(ROOT / '.python-version').read_text().strip()}" / "bin/python"


def find_arm_python():
    """Return the command that starts that Python, or skip the test."""
    emulator = shutil.which("qemu-arm") or shutil.which("qemu-arm", path=str(CACHE))
    if emulator is None or not PYTHON.exists():
        pytest.skip("there is no Python for 32-bit ARM: make armhf")
    return [emulator, str(PYTHON)]
