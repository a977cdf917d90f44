"""Each distribution declares what it imports and imports what it declares; plugins use the public core only."""

from __future__ import annotations

import ast
import subprocess
import sys
import tomllib
from functools import cache
from importlib import metadata
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from tests.support.checkout import CORE, LIBRARIES, PARTS, PLUGINS, ROOT, find_in_sources

if TYPE_CHECKING:
    from collections.abc import Iterator

PUBLIC = (
    "kubevip",
    "kubevip.abc",
    "kubevip.control",
    "kubevip.errors",
    "kubevip.hookspecs",
    "kubevip.testing",
    "kubevip.cli",
    "kubevip.status",
)

HEAVY = (
    "aiohttp",
    "botocore",
    "pyroute2",
    "scapy",
    "yaml",
    "rich",
    "kubernetes",
    "grpclib",
    "cryptography",
    "ssl",
    "asyncio.base_events",
)
TYPES_ONLY = {"_typeshed"}  # exists for type checkers alone

each_part = pytest.mark.parametrize("part", PARTS, ids=lambda part: part.name)


def project_of(part: Path) -> dict[str, Any]:
    project: dict[str, Any] = tomllib.loads((part / "pyproject.toml").read_text())["project"]
    return project


def own_packages(part: Path) -> set[str]:
    return {path.parent.name for path in find_in_sources(part, "*/__init__.py")}


@cache
def nodes(part: Path) -> list[tuple[Path, ast.Import | ast.ImportFrom | ast.Call]]:
    """Return all imports and calls of the source."""
    return [
        (file, node)
        for file in find_in_sources(part, "**/*.py")
        for node in ast.walk(ast.parse(file.read_text()))
        if isinstance(node, ast.Import | ast.ImportFrom | ast.Call)
    ]


def imports(part: Path) -> Iterator[tuple[Path, str]]:
    """Yield every absolute module name that an import statement of the source names, wherever it stands."""
    for file, node in nodes(part):
        if isinstance(node, ast.Import):
            yield from ((file, alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.level == 0 and node.module:
            yield file, node.module


installed = cache(metadata.packages_distributions)


def distribution_of(package: str) -> str:
    for part in PARTS:  # installed editable, whose packages the metadata does not list
        if package in own_packages(part):
            return str(project_of(part)["name"])
    (name,) = {canonicalize_name(name) for name in installed()[package]}
    return name


def declared(part: Path) -> set[str]:
    project = project_of(part)
    extras: dict[str, list[str]] = project.get("optional-dependencies", {})
    texts = [*project["dependencies"], *(text for extra in extras.values() for text in extra)]
    return {canonicalize_name(Requirement(text).name) for text in texts}


@each_part
def test_distribution_declares_every_dependency_it_imports(part: Path) -> None:
    packages = {module.partition(".")[0] for _, module in imports(part)}
    foreign = packages - set(sys.stdlib_module_names) - own_packages(part) - TYPES_ONLY
    plugins = {"kubevip-commands", "kubevip-netfilter"} if part.name == "source_file" else set()  # found by hooks
    assert {distribution_of(package) for package in foreign} | plugins == declared(part)


@pytest.mark.parametrize("part", PARTS[1:], ids=lambda part: part.name)
def test_plugins_import_the_public_core_only(part: Path) -> None:
    private = [
        f"{file.relative_to(ROOT)}: {module}"
        for file, module in imports(part)
        if module.partition(".")[0] == "kubevip" and module not in PUBLIC
    ]
    assert private == []


@each_part
def test_distribution_imports_only_the_layers_below_it(part: Path) -> None:
    """The core knows nothing else of ours, and nothing imports a plugin. A library has to be declared."""
    above = (*LIBRARIES, *PLUGINS) if part == CORE else PLUGINS
    forbidden = {package for other in above if other != part for package in own_packages(other)}
    found = [f"{file.relative_to(ROOT)}: {name}" for file, name in imports(part) if name.partition(".")[0] in forbidden]
    assert found == []


def test_folder_plugins_holds_all_plugins_and_no_library() -> None:
    assert [part for part in PARTS if list(find_in_sources(part, "*/plugin.py"))] == list(PLUGINS)


def test_only_the_client_imports_the_kubernetes_packages() -> None:
    users = {(name.split(".")[0], part.name) for part in PARTS for _, name in imports(part)}
    assert {part for package, part in users if package == "kubernetes"} == {"k8s_client"}
    assert {part for package, part in users if package == "aiohttp"} == {"k8s_client", "announce_cloud"}


@pytest.mark.process
def test_entry_modules_load_nothing_heavy() -> None:
    """In one process; a module that several of them load is told of the first."""
    packages = [package for part in PLUGINS for package in own_packages(part)]
    code = f"""
import importlib, sys, kubevip
known = set(sys.modules)
for package in {packages!r}:
    importlib.import_module(package + ".plugin")
    heavy = [name for name in {HEAVY!r} if name in sys.modules and name not in known]
    print(*(f"{{package}}:{{name}}" for name in heavy))
    known |= set(sys.modules)
"""
    result = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True, timeout=60)
    assert result.stdout.split() == []


SHELLS = {"os.system", "os.popen", "subprocess.getoutput", "subprocess.getstatusoutput", "commands.getoutput"}


@each_part
def test_source_runs_no_shell(part: Path) -> None:
    """Input from a file, a peer or a service never reaches one."""
    found: list[str] = []
    for file, node in nodes(part):
        if isinstance(node, ast.Call):
            name = ast.unparse(node.func)
            has_shell = any(keyword.arg == "shell" for keyword in node.keywords)
            if name in SHELLS or has_shell:
                found.append(f"{file.relative_to(ROOT)}:{node.lineno}: {name}")
    assert found == []
