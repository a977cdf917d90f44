"""`tools/setup` on machines that differ from the author's, and uv in its place; both in copies of the checkout."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from tests.support.builds import copy_checkout

if TYPE_CHECKING:
    from collections.abc import Mapping

LIGHT = "iniconfig\n"  # instead of all that development needs

pytestmark = [pytest.mark.packaging, pytest.mark.slow, pytest.mark.timeout(700)]


def run(*command: str | Path, **options: Any) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, timeout=480, check=False, **options)


def copied(folder: Path, *plugins: str) -> Path:
    """Return a copy of the checkout that asks for little: what is tried is the way, not the weight."""
    copy = copy_checkout(folder / "kubevip checkout", *plugins)  # a space, as in many a home
    (copy / "requirements-dev.txt").write_text(LIGHT)
    return copy


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    return copied(tmp_path)


@pytest.fixture
def small(tmp_path: Path) -> Path:
    """A copy with few plugins, where it does not matter how many there are."""
    return copied(tmp_path, "commands", "netfilter", "source_file", "election_raft")


@pytest.fixture
def index(offline: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    """Packages from elsewhere come from the wheelhouse."""
    for name, value in offline.items():
        if name.startswith(("PIP_", "UV_")):
            monkeypatch.setenv(name, value)


def environment(**added: str) -> dict[str, str]:
    kept = {key: value for key, value in os.environ.items() if key not in ("VIRTUAL_ENV", "PYTHONPATH", "PYTHON")}
    return kept | {"PYTHON": _python_outside_of_environments()} | added


def _python_outside_of_environments() -> str:
    return str(Path(getattr(sys, "_base_executable", sys.executable)).resolve())


def without(folder: Path, *modules: str) -> dict[str, str]:
    """Return an environment in which Python lacks `modules`, as Debian's does ensurepip without python3-venv."""
    for module in modules:
        package = folder / "without" / module
        package.mkdir(parents=True)
        (package / "__init__.py").write_text(f"raise ModuleNotFoundError('No module named {module!r}')\n")
    return environment(PYTHONPATH=str(folder / "without"))


def set_up(checkout: Path, env: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
    return run(checkout / "tools" / "setup", env=env, cwd=checkout.parent)


def plugins_of(checkout: Path) -> set[str]:
    code = "from importlib.metadata import entry_points; print(*(p.name for p in entry_points(group='kubevip')))"
    listed = run(checkout / ".venv" / "bin" / "python", "-I", "-c", code)
    assert listed.returncode == 0, listed.stderr
    return set(listed.stdout.split())


@pytest.mark.long
def test_setup_installs_every_plugin_of_the_checkout(small: Path, index: None) -> None:
    for purpose, plugins in (("build", set()), ("run", {"raft", "file", "commands"})):
        result = run(small / "tools" / "setup", purpose, env=environment())
        assert result.returncode == 0, result.stderr
        assert plugins_of(small) == plugins
    assert not list(small.glob(".venv/lib/*/site-packages/iniconfig"))  # the demo needs no tool of development
    code = "import kubevip; print(kubevip.__file__)"
    found = run(small / ".venv" / "bin" / "python", "-I", "-c", code).stdout
    assert Path(found.strip()) == small / "core" / "src" / "kubevip" / "__init__.py"


@pytest.mark.long
def test_setup_without_ensurepip_runs_again_after_a_change(index: None, tmp_path: Path) -> None:
    small = copied(tmp_path, "commands", "netfilter", "source_file")
    env = without(tmp_path, "ensurepip")
    assert run(env["PYTHON"], "-m", "ensurepip", "--version", env=env).returncode != 0, "it is not missing"
    result = set_up(small, env)
    assert result.returncode == 0, result.stderr
    assert "file" in plugins_of(small)

    again = set_up(small, environment(PIP_NO_INDEX="1", PIP_FIND_LINKS="/nonexistent"))
    assert (again.returncode, again.stdout, again.stderr) == (0, "", "")

    (small / "requirements-dev.txt").write_text(f"{LIGHT}sortedcontainers\n")
    changed = set_up(small, environment())
    assert changed.returncode == 0, changed.stderr
    probe = run(small / ".venv" / "bin" / "python", "-I", "-c", "import sortedcontainers")
    assert probe.returncode == 0, probe.stderr


@pytest.mark.long
def test_setup_skips_64_bit_packages_for_a_32_bit_python(index: None, tmp_path: Path) -> None:
    """As on a 32-bit Raspberry Pi OS, whose kernel reports aarch64. pip itself keeps its real word size here."""
    bare = copied(tmp_path, "commands", "netfilter", "source_file")
    assert run(bare / "tools" / "setup", "run", env=environment()).returncode == 0
    (bare / "requirements-dev.txt").write_text(f"{LIGHT}sortedcontainers; platform_machine in 'aarch64 x86_64'\n")
    (tmp_path / "sitecustomize.py").write_text("import sys\nif '-c' == sys.argv[0]: sys.maxsize = 2**31 - 1\n")
    result = set_up(bare, environment(PYTHONPATH=str(tmp_path)))
    assert result.returncode == 0, result.stderr
    installed = {it.name for it in bare.glob(".venv/lib/*/site-packages/*")}
    assert installed & {"iniconfig", "sortedcontainers"} == {"iniconfig"}


def test_setup_names_the_remedy_when_there_is_no_pip(small: Path, tmp_path: Path) -> None:
    folder = tmp_path / "bin"
    folder.mkdir()
    for tool in ("sh", "dirname", "cat", "sed", "env"):
        (folder / tool).symlink_to(str(shutil.which(tool)))
    env = without(tmp_path, "ensurepip", "pip") | {"PATH": str(folder)}
    result = set_up(small, env)
    assert result.returncode == 1
    assert "no pip: install it for" in result.stderr


def test_setup_refuses_an_old_python_by_name(small: Path, tmp_path: Path) -> None:
    old = tmp_path / "python3"
    old.write_text("#!/bin/sh\nexit 1\n")
    old.chmod(0o755)
    result = set_up(small, environment(PYTHON=str(old)))
    assert result.returncode == 1
    assert "Python 3.15 or later" in result.stderr
    assert not (small / ".venv").exists()


@pytest.mark.long
def test_pip_installs_the_checkout_part_by_part(checkout: Path) -> None:
    """pip finds that the parts named here are those that the root distribution requires; what it does then, it does
    for every package.
    """
    parts = (
        "./core",
        "./plugins/commands",
        "./libs/netfilter",
        "./plugins/source_file",
        "./plugins/election_raft",
        ".",
    )
    editable = [argument for part in parts for argument in ("-e", part)]
    pip = (sys.executable, "-m", "pip", "install", "--dry-run", "--no-build-isolation")
    result = run(*pip, "-c", "constraints.txt", *editable, cwd=checkout)
    assert result.returncode == 0, result.stderr
    installed = result.stdout.rpartition("Would install ")[2].split()
    assert {name.rpartition("-")[0] for name in installed} >= {"kubevip", "kubevip-core", "kubevip-election-raft"}


@pytest.mark.long
def test_uv_sync_makes_the_same_environment(checkout: Path) -> None:
    uv = Path(sys.executable).with_name("uv")
    env = environment(UV_PYTHON=_python_outside_of_environments(), UV_PROJECT_ENVIRONMENT=str(checkout / ".venv"))
    result = run(uv, "sync", "-q", "--all-packages", "--all-extras", "--no-dev", cwd=checkout, env=env)
    if result.returncode != 0 and "error sending request" in result.stderr:
        pytest.skip("uv reaches no package index: it has a configuration of its own")
    assert result.returncode == 0, result.stderr
    assert {"raft", "arp", "tcp", "file", "lab"} <= plugins_of(checkout)
