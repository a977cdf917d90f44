"""What tests of packages share: built distributions, what they need from elsewhere, and a clone of this checkout."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.builds import copy_checkout, run, third_party
from tests.support.checkout import ROOT

BUILDING_AND_TESTING = ("hatchling", "editables", "pip", "pytest", "trio")

collect_ignore = ["plugin_of_0_1"]  # it has tests of its own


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


@pytest.fixture(scope="session")
def clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A repository with what this checkout has now, committed or not."""
    folder = copy_checkout(tmp_path_factory.mktemp("git") / "a clone")  # a space, as in many a home
    git = ("git", "-C", folder, "-c", "user.name=kubevip", "-c", "user.email=kubevip@example.com")
    run("git", "init", "-q", folder)
    run(*git, "add", "--all")
    run(*git, "commit", "-q", "-m", "all of it")
    return folder
