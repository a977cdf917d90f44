"""A plugin that is made from the template, now or with an earlier release, installs and passes its tests."""

from __future__ import annotations

import re
import shutil
import sys
from pathlib import Path

import pytest
from tests.support.builds import run
from tests.support.checkout import ROOT

OLD = Path(__file__).with_name("plugin_of_0_1")
"""Made from the template of the first release. It stays as it is."""

pytestmark = [pytest.mark.packaging, pytest.mark.slow, pytest.mark.timeout(700)]


@pytest.fixture(scope="module")
def made(clone: Path, offline: dict[str, str]) -> tuple[Path, str]:
    """A plugin called "ospf" with an environment, and what the commands that made it printed: those of the README."""
    readme = (ROOT / "templates" / "plugin" / "README.md").read_text()
    commands = "\n".join(re.findall(r"^    (.*)$", readme, re.MULTILINE))
    variables = {**offline, "PATH": f"{Path(sys.executable).parent}:{offline['PATH']}"}
    output = run("sh", "-ec", commands, cwd=clone, env=variables).stdout
    return clone.parent / "kubevip-announce-ospf", output


def test_readme_of_the_template_makes_a_plugin_that_works(made: tuple[Path, str]) -> None:
    _, output = made
    assert re.search(r"[5-9] passed", output), output
    assert re.search(r"announcer +ospf +kubevip-announce-ospf", output), output


def test_nothing_of_the_template_is_left_in_a_copy(made: tuple[Path, str]) -> None:
    folder, _ = made
    written = [*folder.glob("*.*"), *(folder / "src").rglob("*.py"), *(folder / "tests").glob("*.py")]
    assert folder / "src" / "kubevip_announce_ospf" / "plugin.py" in written
    assert [path.name for path in written if path.is_file() and "example" in path.read_text().lower()] == []


def test_plugin_of_the_first_release_passes_its_tests(
    made: tuple[Path, str], offline: dict[str, str], tmp_path: Path
) -> None:
    python = made[0] / ".venv" / "bin" / "python"
    folder = shutil.copytree(OLD, tmp_path / "old")
    run(Path(sys.executable).with_name("uv"), "pip", "install", "-q", "--python", python, "-e", folder, env=offline)
    output = run(python, "-m", "pytest", "-q", cwd=folder, env=offline).stdout
    assert re.search(r"[5-9] passed", output), output
