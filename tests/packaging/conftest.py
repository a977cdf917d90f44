"""What tests of packages share: built distributions, what they need from elsewhere, and a clone of this checkout."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from tests.checkout import PARTS

from kubevip import __version__
from kubevip._version import CORE_VERSION

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

ROOT = Path(__file__).parents[2]
BUILDING_AND_TESTING = ("hatchling", "editables", "pip", "pytest", "trio")
PATIENCE = 600  # seconds
LATER_CORE = f"{CORE_VERSION}.1"  # the version of kubevip-core in a copy that is another release

collect_ignore = ["plugin_of_0_1"]  # it has tests of its own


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


@pytest.fixture(scope="session")
def wheelhouse(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with all third-party packages, so that only this fixture needs an index; skip without one."""
    folder = tmp_path_factory.mktemp("wheelhouse")
    command = [sys.executable, "-m", "pip", "download", "-q", "-d", folder, "-c", ROOT / "constraints.txt"]
    wanted = sorted({*BUILDING_AND_TESTING, *third_party()})
    result = subprocess.run([*command, *wanted], capture_output=True, text=True, timeout=240, check=False)
    if result.returncode:
        reason = f"no package index can be reached: {(result.stderr.strip().splitlines() or ['pip failed'])[-1]}"
        if os.environ.get("KUBEVIP_TEST_NETNS") == "require":
            pytest.fail(reason)
        pytest.skip(reason)
    return folder


@pytest.fixture(scope="session")
def offline(wheelhouse: Path) -> dict[str, str]:
    """The variables with which pip, pipx and uv take packages from the wheelhouse alone."""
    settings = wheelhouse / "uv.toml"
    settings.write_text(f'no-index = true\nfind-links = ["{wheelhouse}"]\ncache-dir = "{wheelhouse / "uv"}"\n')
    kept = {key: value for key, value in os.environ.items() if not key.startswith(("KUBEVIP", "PIP_", "PYTHON", "UV_"))}
    kept.pop("VIRTUAL_ENV", None)
    pip = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(wheelhouse), "PIP_DISABLE_PIP_VERSION_CHECK": "1"}
    return {**kept, **pip, "PIP_NO_COMPILE": "1", "UV_CONFIG_FILE": str(settings)}


@pytest.fixture(scope="session")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory that `make wheels` fills, elsewhere."""
    if not (ROOT / ".venv" / "bin" / "python").exists():
        pytest.skip("there is no .venv: run make setup")
    folder = tmp_path_factory.mktemp("dist")
    run(ROOT / "tools" / "wheels", folder)
    return folder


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


@pytest.fixture(scope="session")
def clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A repository with what this checkout has now, committed or not."""
    folder = copy_checkout(tmp_path_factory.mktemp("git") / "a clone")  # a space, as in many a home
    git = ("git", "-C", folder, "-c", "user.name=kubevip", "-c", "user.email=kubevip@example.com")
    run("git", "init", "-q", folder)
    run(*git, "add", "--all")
    run(*git, "commit", "-q", "-m", "all of it")
    return folder
