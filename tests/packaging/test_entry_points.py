"""Entry points of the group "kubevip": those that are installed are those that the plugin directories declare."""

from __future__ import annotations

import tomllib
from importlib import metadata
from typing import TYPE_CHECKING

import pytest
from tests.support.checkout import PARTS, ROOT

from kubevip._plugins.plugin import installed, load_plugin
from kubevip._plugins.registry import PluginRegistry

if TYPE_CHECKING:
    from kubevip._plugins.plugin import Origin

REMEDY = "the environment is not that of this checkout: run make setup"


def declared() -> set[tuple[str, str, str]]:
    """Distribution, name and module of each entry point that this checkout declares."""
    entries = set[tuple[str, str, str]]()
    for file in (part / "pyproject.toml" for part in PARTS):
        project = tomllib.loads(file.read_text())["project"]
        points = project.get("entry-points", {}).get("kubevip", {})
        entries |= {(project["name"], name, module) for name, module in points.items()}
    return entries


def ours(distribution: str) -> bool:
    return distribution.startswith("kubevip-")


def test_environment_has_the_entry_points_of_this_checkout() -> None:
    found = {
        (point.dist.name, point.name, point.value)
        for point in metadata.entry_points(group="kubevip")
        if point.dist is not None and ours(point.dist.name)
    }
    assert found == declared(), REMEDY


def test_every_folder_with_an_entry_module_declares_it() -> None:
    modules = {f"{path.parent.name}.plugin" for path in ROOT.glob("plugins/*/src/*/plugin.py")}
    assert modules == {module for _, _, module in declared()}


@pytest.mark.parametrize(
    "origin", [origin for origin in installed() if ours(origin.distribution)], ids=lambda origin: origin.name
)
def test_each_plugin_loads_and_provides_something(origin: Origin) -> None:
    plugin = load_plugin(origin)
    assert plugin.names


@pytest.mark.parametrize("selected", [None, ["k8s"], ["firewall"], ["k8s", "firewall"]])
def test_k8s_brings_the_port_filter_once(selected: list[str] | None) -> None:
    registry = PluginRegistry.load(selected)
    assert [name for it in registry.plugins for name in it.names].count(("agent", "port-filter")) == 1
    assert not registry.broken


def test_root_names_the_extra_of_every_provider() -> None:
    """Messages advise an extra by this table, and `--plugins` by the same name."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    provided = {
        f"{kind}.{name}": origin.name
        for origin in reversed(installed())  # a plugin with two names goes by the first
        if ours(origin.distribution) and origin.name != "file"
        for kind, name in load_plugin(origin).names
    }
    table = {key: extra.replace("_", "-") for key, extra in project["entry-points"]["kubevip.extras"].items()}
    assert table == provided
    assert set(table.values()) <= {*project["optional-dependencies"], "commands"}
