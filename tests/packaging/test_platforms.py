"""What the image needs can be had for each platform that it is built for."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from tests.support.checkout import PARTS, ROOT

pytestmark = [pytest.mark.packaging, pytest.mark.slow, pytest.mark.timeout(200), pytest.mark.long]

#: The C libraries for which wheels may have been made, up to that of the image's Debian.
LIBRARIES = (5, 17, 24, 26, 27, 28, 31, 34, 35, 36, 38, 39, 41)


def image_needs() -> set[str]:
    """Return what others publish of all that is installed into the image."""
    projects = [tomllib.loads(path.read_text())["project"] for path in ROOT.glob("**/pyproject.toml") if is_ours(path)]
    own = {project["name"]: project for project in projects}
    said = re.search(r"'kubevip\[([^]]+)\]'", (ROOT / "Containerfile").read_text())
    assert said is not None
    waiting = [Requirement(f"kubevip[{said[1]}]")]
    needed, seen = set[str](), set[str]()
    while waiting:
        requirement = waiting.pop()
        if requirement.name not in own:
            needed.add(str(requirement))
        elif str(requirement) not in seen:
            seen.add(str(requirement))
            project = own[requirement.name]
            extras = project.get("optional-dependencies", {})
            lists = [project.get("dependencies", []), *(extras[extra] for extra in requirement.extras)]
            waiting += [Requirement(it) for those in lists for it in those]
    return needed


def is_ours(path: Path) -> bool:
    return path.parent in (ROOT, *PARTS)


def with_what_they_need(needed: set[str]) -> dict[str, str]:
    """Return the versions that this environment has of `needed`, and of what these need themselves."""
    waiting, found = [Requirement(it) for it in needed], dict[str, str]()
    while waiting:
        name = waiting.pop().name.lower().replace("_", "-")
        if name not in found:
            found[name] = metadata.version(name)
            more = [Requirement(it) for it in metadata.requires(name) or ()]
            waiting += [it for it in more if it.marker is None or it.marker.evaluate({"extra": ""})]
    return found


@pytest.mark.parametrize(("machine", "compiled"), [("aarch64", set()), ("armv7l", {"cffi", "pyyaml"})])
def test_all_but_what_is_compiled_has_a_wheel_for(machine: str, compiled: set[str], tmp_path: Path) -> None:
    """The Containerfile has a compiler for the others."""
    needed = with_what_they_need(image_needs())
    assert {"anyio", "cryptography", "cffi", "pyyaml"} <= needed.keys()
    command = [sys.executable, "-m", "pip", "install", "--dry-run", "--quiet", "--ignore-installed", "--no-deps"]
    command += ["--retries=0", "--timeout=10", "--disable-pip-version-check", f"--target={tmp_path}"]
    command += [f"--platform=manylinux_2_{minor}_{machine}" for minor in LIBRARIES]
    command += ["--only-binary=:all:", "--python-version=3.15"]
    command += [f"{name}=={version}" for name, version in needed.items() if name not in compiled]
    done = subprocess.run(command, capture_output=True, text=True, timeout=180, check=False)
    if "connection" in done.stderr.lower():
        pytest.skip("there is no package index")
    assert done.returncode == 0, done.stderr
