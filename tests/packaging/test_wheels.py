"""What `make wheels` builds, and what somebody gets who installs it."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tarfile
import tomllib
import zipfile
from email.parser import Parser
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from packaging.requirements import Requirement
from tests.support.builds import install_by_uv, run
from tests.support.checkout import CORE, PARTS, ROOT, list_sources

from kubevip import __version__ as VERSION  # noqa: N812
from kubevip._version import CORE_VERSION

if TYPE_CHECKING:
    from collections.abc import Callable
    from email.message import Message

FOLDERS = (ROOT, *PARTS)
PROJECTS: dict[str, tuple[Path, dict[str, Any]]] = {
    project["name"]: (folder, project)
    for folder in FOLDERS
    for project in [tomllib.loads((folder / "pyproject.toml").read_text())["project"]]
}
VERSIONS = {name: CORE_VERSION if it == CORE else VERSION for name, (it, _) in PROJECTS.items()}

pytestmark = [pytest.mark.packaging, pytest.mark.slow, pytest.mark.timeout(700)]

each_distribution = pytest.mark.parametrize("name", PROJECTS)


def wheel_of(dist: Path, name: str) -> zipfile.ZipFile:
    return zipfile.ZipFile(dist / f"{name.replace('-', '_')}-{VERSIONS[name]}-py3-none-any.whl")


def metadata_of(dist: Path, name: str) -> Message:
    with wheel_of(dist, name) as wheel:
        return Parser().parsestr(wheel.read(f"{name.replace('-', '_')}-{VERSIONS[name]}.dist-info/METADATA").decode())


def test_make_wheels_builds_a_wheel_and_an_sdist_of_each(dist: Path) -> None:
    stems = [f"{name.replace('-', '_')}-{VERSIONS[name]}" for name in PROJECTS]
    assert sorted(path.name for path in dist.iterdir()) == sorted(
        [f"{stem}-py3-none-any.whl" for stem in stems]
        + [f"{stem}.tar.gz" for stem in stems]
        + ["constraints.txt", "install"]
    )


@each_distribution
def test_wheel_contains_the_source_and_nothing_else(dist: Path, name: str) -> None:
    folder, _ = PROJECTS[name]
    expected = {
        str(path.relative_to(source))
        for source in list_sources(folder)
        for path in source.glob("**/*")
        if path.is_file() and not any(part.startswith((".", "__pycache__")) for part in path.parts)
    }
    if folder == ROOT:
        expected = set()  # a name and its extras
    with wheel_of(dist, name) as wheel:
        assert {entry for entry in wheel.namelist() if ".dist-info/" not in entry} == expected


@each_distribution
def test_wheel_has_the_licence(dist: Path, name: str) -> None:
    stated = metadata_of(dist, name)
    assert stated["License-Expression"] == "MIT"
    assert stated.get_all("License-File") == ["LICENSE"]
    with wheel_of(dist, name) as wheel:
        text = wheel.read(f"{name.replace('-', '_')}-{VERSIONS[name]}.dist-info/licenses/LICENSE").decode()
    assert text == (ROOT / "LICENSE").read_text()


@each_distribution
def test_packages_in_wheels_are_typed(dist: Path, name: str) -> None:
    with wheel_of(dist, name) as wheel:
        names = set(wheel.namelist())
    packages = {entry.partition("/")[0] for entry in names if entry.endswith("/__init__.py")}
    assert {f"{package}/py.typed" for package in packages} <= names


@each_distribution
def test_wheel_says_what_the_project_says(dist: Path, name: str) -> None:
    folder, project = PROJECTS[name]
    stated = metadata_of(dist, name)
    assert stated["Requires-Python"] == project["requires-python"]
    assert stated["Summary"] == project["description"]
    assert stated.get_payload() == (folder / "README.md").read_text()
    assert set(stated.get_all("Provides-Extra") or ()) == set(project.get("optional-dependencies", {}))


@each_distribution
def test_wheel_asks_for_the_other_parts_of_its_release(dist: Path, name: str) -> None:
    asked = map(Requirement, metadata_of(dist, name).get_all("Requires-Dist") or ())
    own = {(it.name, str(it.specifier)) for it in asked if it.name.startswith("kubevip-")}
    assert own == {(part, f"=={VERSIONS[part]}") for part, _ in own}


@each_distribution
def test_wheel_can_be_built_from_the_sdist(dist: Path, name: str) -> None:
    folder, _ = PROJECTS[name]
    stem = f"{name.replace('-', '_')}-{VERSIONS[name]}"
    with tarfile.open(dist / f"{stem}.tar.gz") as sdist:
        names = {entry.removeprefix(f"{stem}/") for entry in sdist.getnames()}
    assert {"pyproject.toml", "README.md", "LICENSE", "PKG-INFO"} <= names
    if folder != ROOT:
        assert {str(path.relative_to(folder)) for path in folder.glob("src/**/*.py")} <= names


# What somebody gets who installs them.


@pytest.fixture(scope="module")
def install(dist: Path, offline: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """Return a function that installs a requirement into an environment of its own and returns its bin directory."""

    def installed(requirement: str) -> Path:
        sources = ("-c", ROOT / "constraints.txt", "--find-links", dist)
        return install_by_uv(tmp_path_factory.mktemp("env"), offline, *sources, requirement)

    return installed


@pytest.fixture(scope="module")
def machine(install: Callable[[str], Path]) -> Path:
    """Where the commands are of a machine that holds an address and announces it."""
    return install("kubevip[raft,arp]")


def command(folder: Path, *arguments: str | Path, **options: Any) -> subprocess.CompletedProcess[str]:
    # -I would ignore what is around; the script itself has no such option, so the surroundings are taken away
    environment = {key: value for key, value in os.environ.items() if not key.startswith(("PYTHON", "KUBEVIP"))}
    return run(folder / "kubevip", *arguments, env=environment, cwd=folder, **options)


def plugins_of(folder: Path) -> dict[str, set[str]]:
    """Distribution of each plugin that `kubevip plugins` lists."""
    code = (
        "from importlib.metadata import entry_points; "
        "print(*(f'{p.name}={p.dist.name}' for p in entry_points(group='kubevip')))"
    )
    found = dict[str, set[str]]()
    for pair in run(folder / "python", "-I", "-c", code).stdout.split():
        name, _, distribution = pair.partition("=")
        found.setdefault(name, set()).add(distribution)
    return found


def test_extras_bring_the_plugins_they_name(machine: Path) -> None:
    assert plugins_of(machine) == {
        "raft": {"kubevip-election-raft"},
        "arp": {"kubevip-announce-arp"},
        "file": {"kubevip-source-file"},
        "commands": {"kubevip-commands"},
    }


def test_kubevip_without_extras_has_the_file_source(install: Callable[[str], Path]) -> None:
    assert set(plugins_of(install("kubevip"))) == {"file", "commands"}


def test_extra_all_brings_every_plugin(install: Callable[[str], Path]) -> None:
    """But Envoy, which is larger than all others together, and `listen`, whose scapy is under the GPL."""
    declared = {name for _, project in PROJECTS.values() for name in project.get("entry-points", {}).get("kubevip", {})}
    assert set(plugins_of(install("kubevip[all]"))) == declared - {"envoy", "listen"}


def test_installed_version_is_the_one_that_was_built(machine: Path) -> None:
    code = "import importlib.metadata as m; print(*sorted(d.version for d in m.distributions() if 'kubevip' in d.name))"
    assert set(run(machine / "python", "-I", "-c", code).stdout.split()) == {VERSION, CORE_VERSION}


def test_kubevip_plugins_lists_exactly_the_chosen_ones(machine: Path) -> None:
    shown = command(machine, "plugins").stdout
    present = {name for _, project in PROJECTS.values() for name in project.get("entry-points", {}).get("kubevip", {})}
    words = set(shown.split())
    assert {name for name in present if name in words} == {"raft", "arp", "file", "commands"}


def test_command_prints_its_version_and_commit(machine: Path) -> None:
    commit = run("git", "rev-parse", "--short=8", "HEAD", cwd=ROOT).stdout.strip()
    assert command(machine, "version").stdout.replace("-dirty", "") == f"kubevip {VERSION} (commit {commit})\n"


def test_module_does_what_the_command_does(machine: Path) -> None:
    as_module = run(machine / "python", "-I", "-m", "kubevip", "version").stdout
    assert as_module == command(machine, "version").stdout


def test_kubevip_check_reads_a_file(machine: Path, tmp_path: Path) -> None:
    file = shutil.copy(ROOT / "examples" / "address.yaml", tmp_path)
    command(machine, "check", file, "--node", "n1", "--insecure")


def test_check_names_the_remedy_when_a_plugin_is_missing(machine: Path, tmp_path: Path) -> None:
    file = shutil.copy(ROOT / "examples" / "config.yaml", tmp_path)
    shown = subprocess.run(
        [machine / "kubevip", "check", file], capture_output=True, text=True, timeout=60, check=False, cwd=tmp_path
    )
    assert shown.returncode == 78
    assert re.search(r"uv pip install --python \S+ 'kubevip\[tcp\]'", shown.stdout + shown.stderr)
