"""Runs `kubevip lab` as a user does."""

from __future__ import annotations

import os
import subprocess
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path


KUBEVIP = (sys.executable, "-P", "-m", "kubevip")


def lab(*arguments: str, directory: Path) -> subprocess.CompletedProcess[str]:
    """Run a command of the lab. Its Kubernetes API is the fake one, which starts at once."""
    nowhere = str(directory / "nowhere")
    fake = {"KUBEBUILDER_ASSETS": nowhere, "XDG_CACHE_HOME": nowhere} if "k8s" in arguments else {}
    return subprocess.run(
        [*KUBEVIP, "lab", *arguments],
        capture_output=True,
        text=True,
        check=False,
        env={**os.environ, "TMPDIR": str(directory), **fake},
        timeout=220,
    )
