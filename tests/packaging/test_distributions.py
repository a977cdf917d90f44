"""What the distributions of the workspace say of themselves and of one another, read from their files."""

from __future__ import annotations

import re
import subprocess
import tomllib
from importlib import metadata
from pathlib import Path
from typing import Any

import pytest
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name
from packaging.version import Version
from tests.support.checkout import PARTS, ROOT

from kubevip._version import CORE_VERSION, __version__

FOLDERS = (ROOT, *PARTS)
PYPROJECTS: dict[Path, dict[str, Any]] = {
    folder: tomllib.loads((folder / "pyproject.toml").read_text()) for folder in FOLDERS
}
NAMES = {canonicalize_name(pyproject["project"]["name"]): folder for folder, pyproject in PYPROJECTS.items()}

parts = pytest.mark.parametrize("folder", FOLDERS[1:], ids=lambda folder: str(folder.relative_to(ROOT)))


def pins() -> dict[str, Requirement]:
    lines = (line.partition("#")[0] for line in (ROOT / "constraints.txt").read_text().splitlines())
    return {canonicalize_name(pin.name): pin for pin in map(Requirement, lines)}


def dependencies(folder: Path) -> list[Requirement]:
    return [Requirement(text) for text in PYPROJECTS[folder]["project"]["dependencies"]]


def group(name: str) -> list[str]:
    """Return the requirements of a dependency group, with those of the groups that it includes."""
    listed = PYPROJECTS[ROOT]["dependency-groups"][name]
    return [text for it in listed for text in ([it] if isinstance(it, str) else group(it["include-group"]))]


def third_party() -> list[Requirement]:
    """Everything from elsewhere that some distribution, its build or its development asks for."""
    texts = group("dev")
    for pyproject in PYPROJECTS.values():
        texts += [*pyproject["project"]["dependencies"], *pyproject["build-system"]["requires"]]
    return [wanted for wanted in map(Requirement, texts) if canonicalize_name(wanted.name) not in NAMES]


def tracked(*patterns: str) -> list[Path]:
    if not (ROOT / ".git").exists():
        pytest.skip("not a git checkout")
    listed = subprocess.run(["git", "ls-files", *patterns], cwd=ROOT, check=True, capture_output=True, text=True)
    return [ROOT / line for line in listed.stdout.splitlines()]


def test_one_file_holds_the_version_of_all_distributions() -> None:
    for folder, pyproject in PYPROJECTS.items():
        assert pyproject["project"]["dynamic"] == ["version"]
        assert (folder / pyproject["tool"]["hatch"]["version"]["path"]).samefile(ROOT / "core/src/kubevip/_version.py")
        assert not re.search(r'"kubevip[][\w,-]*[<=>~]', (folder / "pyproject.toml").read_text()), "builds pin these"


def test_core_version_rises_with_each_release() -> None:
    """Otherwise `pip install --upgrade` would keep the core of the previous release. Add each release to the table."""
    core_of_release = {
        "0.2.0": "0.1.0.2.0",
        "0.3.0": "0.1.2",
        "0.4.0": "0.1.3",
        "0.5.0": "0.1.4",
        "0.6.0": "0.1.5",
        "0.7.0": "0.1.6",
        "0.8.0": "0.1.7",
    }
    assert core_of_release[__version__] == CORE_VERSION
    assert list(core_of_release.values()) == sorted(set(core_of_release.values()), key=Version)
    assert CORE_VERSION in SpecifierSet(">=0.1,<0.2"), "released plugins require this range"


def test_all_distributions_want_the_same_python_and_licence() -> None:
    said = {(p["project"]["requires-python"], p["project"]["license"]) for p in PYPROJECTS.values()}
    assert said == {(">=3.15", "MIT")}


@parts
def test_each_distribution_carries_the_licence(folder: Path) -> None:
    assert (folder / "LICENSE").read_text() == (ROOT / "LICENSE").read_text()


@parts
def test_each_package_is_typed(folder: Path) -> None:
    packages = [ROOT / folder / package for package in _wheel_packages(folder)]
    assert packages
    assert [package for package in packages if not (package / "py.typed").is_file()] == []


@parts
def test_wheels_contain_every_package_of_the_source_folder(folder: Path) -> None:
    assert {folder / package for package in _wheel_packages(folder)} == {
        path.parent for path in folder.glob("src/*/__init__.py")
    }


def _wheel_packages(folder: Path) -> list[str]:
    wheel = PYPROJECTS[folder]["tool"]["hatch"]["build"]["targets"]["wheel"]
    if wheel.get("only-include") == ["src"]:
        return [f"src/{file.parent.name}" for file in folder.glob("src/*/__init__.py")]
    return wheel["packages"]


def test_extra_all_contains_every_extra() -> None:
    """But for Envoy, which is large and does not exist for every machine, and for `listen`, which brings the GPL."""
    extras = PYPROJECTS[ROOT]["project"]["optional-dependencies"]
    (everything,) = map(Requirement, extras["all"])
    assert everything.name == "kubevip"
    assert everything.extras == set(extras) - {"all", "envoy", "listen"}


def test_root_reaches_every_distribution() -> None:
    project = PYPROJECTS[ROOT]["project"]
    reached = {canonicalize_name(Requirement(text).name) for text in project["dependencies"]}
    reached |= {
        canonicalize_name(Requirement(text).name)
        for texts in project["optional-dependencies"].values()
        for text in texts
    } - {"kubevip"}
    for name in tuple(reached):
        reached |= {canonicalize_name(wanted.name) for wanted in dependencies(NAMES[name])} & set(NAMES)
    assert reached == set(NAMES) - {"kubevip"}


def test_workspace_lists_every_member() -> None:
    uv = PYPROJECTS[ROOT]["tool"]["uv"]
    members = {path for pattern in uv["workspace"]["members"] for path in ROOT.glob(pattern) if path.is_dir()}
    assert {path for path in members if (path / "pyproject.toml").exists()} == set(FOLDERS[1:])
    assert set(uv["sources"]) == set(NAMES) - {"kubevip"}


def test_requirements_dev_equal_the_dependency_group() -> None:
    lines = (ROOT / "requirements-dev.txt").read_text().splitlines()
    listed = [Requirement(line) for line in lines if line.strip() and not line.startswith("#")]
    grouped = [Requirement(text) for text in group("dev")]

    def identity(wanted: Requirement) -> tuple[str, frozenset[str]]:
        return canonicalize_name(wanted.name), frozenset(wanted.extras)

    assert sorted(map(identity, listed)) == sorted(map(identity, grouped))


def test_constraints_pin_every_requirement_within_its_range() -> None:
    pinned = pins()
    for wanted in third_party():
        assert canonicalize_name(wanted.name) in pinned, f"{wanted}: run make constraints"
        (pin,) = pinned[canonicalize_name(wanted.name)].specifier
        assert pin.operator == "=="
        assert wanted.specifier.contains(pin.version), f"{wanted}: pinned is {pin.version}"


def test_constraints_pin_what_the_oldest_python_can_install() -> None:
    """A package may ask for a later patch release than kubevip does."""
    oldest = PYPROJECTS[ROOT]["project"]["requires-python"].removeprefix(">=")
    pinned = pins()
    asked = {
        it.name: it.metadata.get("Requires-Python") or ""
        for it in metadata.distributions()
        if canonicalize_name(it.name) in pinned
    }
    assert "anyio" in asked
    assert {name: python for name, python in asked.items() if oldest not in SpecifierSet(python)} == {}


def test_constraints_pin_indirect_requirements() -> None:
    pinned, seen = pins(), set[str]()
    waiting = third_party()
    while waiting:
        wanted = waiting.pop()
        name = canonicalize_name(wanted.name)
        try:
            required = metadata.requires(name) or []
        except metadata.PackageNotFoundError:
            continue  # of another platform or Python
        assert name in pinned, f"{name} is not in constraints.txt: run make constraints"
        for text in required:
            requirement = Requirement(text)
            if re.search(r"python_(full_)?version", text):
                continue  # constraints.txt is written with one Python
            extras = ("", *wanted.extras)
            applies = requirement.marker is None or any(requirement.marker.evaluate({"extra": e}) for e in extras)
            if applies and (key := f"{requirement.name}{sorted(requirement.extras)}") not in seen:
                seen.add(key)
                waiting.append(requirement)


@pytest.mark.process
def test_packaging_files_name_no_host() -> None:
    files = tracked("*pyproject.toml", "*.txt", ":!*/transcripts/*", "Makefile", "tools", ".ci")
    assert ROOT / "constraints.txt" in files
    # Names that nothing is fetched by: modules of Go, Kubernetes' groups, images that are built here, SVG.
    module = re.compile(
        r"github\.com/(rhysd/actionlint|letsencrypt/pebble)|file://|"
        r"(oci|docker)://[$}]|\*://\*|"  # a scheme without a host
        r"\b(k8s|kubernetes)\.io\b|github\.com/onsi/ginkgo|docker\.io/library/kubevip|containerd\.grpc|http://www\.w3\.org"
    )
    found = [
        f"{file.relative_to(ROOT)}: {match[0]}"
        for file in files
        for match in re.finditer(r"\S*(://|[a-z0-9]\.(com|org|net|io|dev)\b)\S*", module.sub("", file.read_text()))
    ]
    assert found == []


@pytest.mark.process
def test_files_name_no_package_registry() -> None:
    registries = ("pypi" + ".org", "pythonhosted" + ".org", "anaconda" + ".org", "npmjs" + ".com")
    found = [
        f"{file.relative_to(ROOT)}: {registry}"
        for file in tracked()
        if file.is_file()
        for registry in registries
        if registry.encode() in file.read_bytes()
    ]
    assert found == []


@pytest.mark.process
def test_git_tracks_no_lock_file_of_uv() -> None:
    assert tracked("uv.lock", "*/uv.lock") == []
