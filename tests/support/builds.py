"""Copies, builds and installs this checkout."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from tests.support.checkout import PARTS, ROOT

from kubevip import __version__
from kubevip._version import CORE_VERSION

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


PATIENCE = 600  # seconds
LATER_CORE = f"{CORE_VERSION}.1"  # the version of kubevip-core in a copy that is another release


def run(*command: str | Path, **options: Any) -> subprocess.CompletedProcess[str]:
    """Run to the end, bounded; show everything it said when that fails."""
    result = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False, **options)
    assert result.returncode == 0, f"{command}\n{result.stdout}\n{result.stderr}"
    return result


def install_by_uv(place: Path, variables: Mapping[str, str], *arguments: str | Path) -> Path:
    """Make an environment, install into it, and return its bin directory."""
    uv, python = Path(sys.executable).with_name("uv"), place / "bin" / "python"
    run(uv, "venv", "-q", "--allow-existing", "--python", sys.executable, place, env=variables)
    run(uv, "pip", "install", "-q", "--python", python, *arguments, env=variables)
    run(uv, "pip", "check", "--python", python, env=variables)
    return place / "bin"


def third_party() -> Iterable[str]:
    """Return what the distributions of this checkout require of others, extras included."""
    for file in (part / "pyproject.toml" for part in PARTS):
        project = tomllib.loads(file.read_text())["project"]
        for texts in (project["dependencies"], *project.get("optional-dependencies", {}).values()):
            yield from (text for text in texts if not text.startswith("kubevip"))


def copy_checkout(folder: Path, *plugins: str) -> Path:
    """Copy what git knows or would take; of the plugins only these, if any are named: each takes a while to install."""
    if not (ROOT / ".git").exists():
        pytest.skip("not a git checkout")
    for name in run("git", "ls-files", "-co", "--exclude-standard", cwd=ROOT).stdout.splitlines():
        is_wanted = not plugins or not name.startswith(("libs/", "plugins/")) or name.split("/")[1] in plugins
        if is_wanted and (ROOT / name).is_file():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, folder / name)
    return folder


def copy_as_release(folder: Path, version: str) -> Path:
    """Copy the checkout, with another version and with this environment."""
    settings = copy_checkout(folder) / "core/src/kubevip/_version.py"
    if version != __version__:
        text = settings.read_text().replace(f'__version__ = "{__version__}"', f'__version__ = "{version}"')
        settings.write_text(text.replace(f'CORE_VERSION = "{CORE_VERSION}"', f'CORE_VERSION = "{LATER_CORE}"'))
    (folder / ".venv").symlink_to(ROOT / ".venv")
    return folder
