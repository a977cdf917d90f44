"""The reference says what the code says: each table of keys its class, each section its commands, and every metric."""

from __future__ import annotations

import re
import runpy
import tomllib
from pathlib import Path
from typing import Any

import attrs
import pytest
import yaml
from cattrs import BaseValidationError
from tests.checkout import CORE, LIBRARIES, PLUGINS

from kubevip import BackendCheck, Kind
from kubevip._config.structuring.conversion import key_of, new_converter
from kubevip._plugins.builtin import StaticConfig
from kubevip._plugins.registry import PluginRegistry
from kubevip_address_dhcp._config import LeasedIPConfig
from kubevip_announce_bgp._config import BfdConfig, PeerConfig
from kubevip_commands._grammar import Syntax, read_grammar
from kubevip_proxy_http._route_config import Answer, Condition
from kubevip_source_file._native import shape as native
from kubevip_source_file._original import shape as original
from kubevip_source_file._original.reader import PACKET_KEYS
from kubevip_source_file.plugin import FileConfig

DOCS = Path(__file__).parents[2] / "docs"
CONFIGURATION = "\n".join(
    page.read_text()
    for page in (
        *sorted(DOCS.glob("configuration*.md")),
        DOCS / "how-to/serve/follow-a-service.md",
        DOCS / "how-to/serve/dhcp.md",
    )
)
COMMAND_PAGES = [(DOCS / f"{name}.md").read_text() for name in ("commands", "manifests", "address-pools", "removal")]
COMMAND_PAGES.append((DOCS.parent / "plugins/lab/README.md").read_text())
COMMANDS = "\n".join(COMMAND_PAGES)


def tables(page: str) -> dict[str, list[list[str]]]:
    """Return the cells of every table by its first one, with the heading above where that names nothing."""
    found: dict[str, list[list[str]]] = {}
    for heading, text in re.findall(r"^#+ (.*)\n((?:(?!##).*\n)*)", page, re.MULTILINE):
        for first, rows in re.findall(r"^\| (.*?) \|.*\n\|[-|]+\n((?:\|.*\n)+)", text, re.MULTILINE):
            title = first if "`" in first else f"{heading}: {first}"
            found.setdefault(title, []).extend(re.split(r" *\| *", row)[1:-1] for row in rows.splitlines())
    return found


def words(cell: str) -> list[str]:
    return re.findall(r"`([^`]+)`", cell)


# Configuration


def classes() -> dict[str, type[Any]]:
    """Return the class behind each table of keys."""
    registry = PluginRegistry.load()
    found: dict[str, type[Any]] = {
        "Original format: key": original.OriginalFile,
        "Original format: key of a load balancer": original.OriginalLoadBalancer,
        "Native format: top-level key": native.NativeFile,
        "key of `groups.NAME.healthCheck`": native.NativeHealthCheck,
        "Native format: key of a group": native.NativeGroup,
        "Native format: key of a virtual IP": native.NativeVirtualIP,
        "Native format: key of a load balancer": native.NativeLoadBalancer,
        "`healthCheck` of a load balancer: key": BackendCheck,
        "key of `sources.dhcp.addresses[]`": LeasedIPConfig,
        "key of `loadBalancers[].http.routes[].when[]`": Condition,
        "key of `loadBalancers[].http.routes[].answer`": Answer,
    }
    for name, provider in registry.providers(Kind.CHECK).items():
        found[f"key of `groups.NAME.healthCheck` with `type: {name}`"] = provider.config
    for section, kind in reversed(native.KINDS.items()):  # what is a source as well is listed as an agent
        for name, provider in registry.providers(kind).items():
            if name == "bgp":
                found["`announcers.bgp`: key"] = provider.config
                found["key of `announcers.bgp.peers[]`"] = PeerConfig
                found["key of `announcers.bgp.peers[].bfd`"] = BfdConfig
                found["key of `virtualIPs[].announce[].bgp`"] = provider.options
            elif provider.options is not None and kind is Kind.ANNOUNCER:
                found[f"`{section}.{name}`: key"] = provider.config
                found[f"key of `virtualIPs[].announce[].{name}`"] = provider.options
            elif provider.options is not None:
                found[f"key of `{section}.{name}`"] = provider.config
                found[f"key of `loadBalancers[].{name}`"] = provider.options
            elif provider.config not in (FileConfig, StaticConfig, *found.values()):
                found[f"`{section}.{name}`: key"] = provider.config
    return {title: cls for title, cls in found.items() if attrs.fields(cls)}


#: Keys of the formats that are no fields of their classes: the reader refuses them, or leaves them to a proxy.
READ_APART = {*PACKET_KEYS, *PluginRegistry.load().providers(Kind.PROXY)}


def test_every_class_has_a_table_of_keys() -> None:
    assert {title for title in tables(CONFIGURATION) if "key" in title} == set(classes())


@pytest.mark.parametrize("title", classes())
def test_table_has_the_keys_and_defaults_of_its_class(title: str) -> None:
    fields = {key_of(it): it for it in attrs.fields(attrs.resolve_types(classes()[title])) if it.init}
    documented = {
        key: default for cell, default, *_ in tables(CONFIGURATION)[title] for key in words(cell.partition(" (")[0])
    }
    outer = {re.split(r"[.\[]", key)[0] for key in documented} - {""}  # "" of `.port` behind `backends[].address`
    assert outer - READ_APART == set(fields) - READ_APART
    if title == "Native format: top-level key":
        return  # has no column for defaults
    wrong = {
        key: (default, fields[key].default)
        for key, default in documented.items()
        if key in fields and not is_default(default, fields[key])
    }
    assert wrong == {}


def is_default(cell: str, field: attrs.Attribute[Any]) -> bool:
    """Say whether a cell names the default of `field`. Where the class has none, it may say how one is found."""
    if not cell or field.default in (None, "", (), attrs.NOTHING) or isinstance(field.default, attrs.Factory):
        return True
    for value in (*words(cell), *cell.split(", ")):
        try:
            if new_converter().structure(yaml.safe_load(value), field.type) == field.default:
                return True
        except (BaseValidationError, ValueError, TypeError, yaml.YAMLError):
            continue
    return False


# Commands


def options_in(text: str) -> set[str]:
    return set(re.findall(r"--[a-z][a-z0-9-]*", text))


def grammar() -> list[Syntax]:
    return list(read_grammar())


def test_overview_of_commands_is_that_of_help() -> None:
    whole = grammar()[0]
    overview = dict(re.findall(r"^kubevip ([\w-]+) +(.*?)(?: \(extra `.*`\))?$", COMMAND_PAGES[0], re.MULTILINE))
    assert overview == {name: text[0].lower() + text[1:] for name, text in whole.commands.items()}


def test_every_command_is_documented() -> None:
    assert [name for syntax in grammar() if (name := " ".join(syntax.path)) not in COMMANDS] == []


def test_sections_have_the_options_of_their_commands() -> None:
    sections = dict(
        section for page in COMMAND_PAGES for section in re.findall(r"^## (.*)\n((?:(?!## ).*\n)*)", page, re.MULTILINE)
    )
    general = options_in(sections["Options and environment"]) | {"--help"}
    taken: dict[str, set[str]] = {}
    for syntax in grammar()[1:]:
        options = {name for it in syntax.options for name in it.names if name.startswith("--")}
        taken.setdefault(syntax.path[1], set()).update(options)
    for heading, text in sections.items():
        if commands := [name for name in heading.split(", ") if name in taken]:
            options = set[str]().union(*(taken.pop(name) for name in commands))
            assert options_in(text) - general == options - general, heading
    assert {name: options - general for name, options in taken.items() if options - general} == {"help": {"--man"}}


# Metrics


def test_every_metric_is_listed_as_it_explains_itself() -> None:
    page = runpy.run_path(str(DOCS.parent / "tools" / "reference.py"))["metrics_page"]
    assert (DOCS / "reference/metrics.md").read_text() == "\n\n".join(page()) + "\n", "run make reference"


def test_every_key_of_the_status_is_listed() -> None:
    page = runpy.run_path(str(DOCS.parent / "tools" / "reference.py"))["status_page"]
    assert (DOCS / "reference/status-json.md").read_text() == "\n\n".join(page()) + "\n", "run make reference"


def test_every_extra_is_listed() -> None:
    extras = tomllib.loads((DOCS.parent / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    cells = re.findall(r"^\| (`.*?) \|", (DOCS / "reference/extras.md").read_text(), re.MULTILINE)
    assert set(re.findall(r"[\w-]+", " ".join(cells))) == set(extras)


def test_map_of_the_source_names_every_folder() -> None:
    listed = set(re.findall(r"^  (\w+)/ ", (DOCS.parent / "CONTRIBUTING.md").read_text(), re.MULTILINE))
    rooms = {it.parent.name for it in CORE.glob("src/kubevip/*/__init__.py")}
    assert {*rooms, *(it.name for it in (*LIBRARIES, *PLUGINS))} <= listed


@pytest.mark.computing
def test_every_public_name_is_explained_on_the_site() -> None:
    page = "\n\n".join(runpy.run_path(str(DOCS.parent / "tools" / "reference.py"))["names_page"]())
    promised = (DOCS.parent / "tests/packaging/public_surface.txt").read_text().splitlines()
    modules = re.findall(r"^## `(.*)`$", page, re.MULTILINE)
    names = [it for it in promised if it.rpartition(".")[0] in modules and "(" not in it and "TYPE_CHECKING" not in it]
    assert len(names) > 150
    explained = re.findall(r"^### `(.*)`\n\n```python\n(?:.+\n)+```\n\n[^#\n]", page, re.MULTILINE)
    assert [it for it in names if it not in explained] == []
