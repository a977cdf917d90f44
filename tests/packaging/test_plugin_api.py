"""The plugin API reference explains each public name once, by kind of plugin, and links to a name keep working."""

from __future__ import annotations

import re
from importlib import import_module

import pytest
from tests.support.checkout import ROOT

import kubevip.errors

PAGE = (ROOT / "docs/reference/plugin-api.md").read_text()
MODULES = re.findall(r"^### `(.*)`$", PAGE, re.MULTILINE)
ENTRIES = re.findall(r"^(?:(<a id=.*)\n\n)?#### `(.*)`\n\n```python\n.+\n```\n\n[^#<\n]", PAGE, re.MULTILINE)
"""The anchors before each explained name, and that name."""
PROMISED = [
    it
    for it in (ROOT / "tests/packaging/public_surface.txt").read_text().splitlines()
    if it.rpartition(".")[0] in MODULES and "(" not in it and "TYPE_CHECKING" not in it
]


def find_value(name: str) -> object:
    module, _, attribute = name.rpartition(".")
    return getattr(import_module(module), attribute)


def make_anchor(name: str) -> str:
    return name.replace(".", "").lower()


@pytest.fixture
def generator(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.syspath_prepend(ROOT / "tools")
    return import_module("plugin_api")


def test_every_public_name_is_explained_under_its_anchor() -> None:
    headings = [name for _, name in ENTRIES]
    aliases = {it: name for anchors, name in ENTRIES for it in re.findall(r'id="(.*?)"', anchors)}
    assert len(PROMISED) > 150
    others = [it for it in PROMISED if it not in headings]
    assert [it for it in others if make_anchor(it) not in aliases] == []
    assert [it for it in others if find_value(aliases[make_anchor(it)]) is not find_value(it)] == []


def test_no_definition_is_printed_twice() -> None:
    printed = [(name.rpartition(".")[2], id(find_value(name))) for _, name in ENTRIES]
    assert [name for name, value in printed if printed.count((name, value)) > 1] == []


def test_names_that_share_an_anchor_keep_their_order() -> None:
    """The later heading gets a suffix, so another order would send old links to the wrong name."""
    names = re.findall(r"^#+ `(.*)`$", PAGE, re.MULTILINE)
    anchors = [*map(make_anchor, names), *re.findall(r'<a id="(.*?)"', PAGE)]
    shared = [it for it in names if anchors.count(make_anchor(it)) > 1]
    assert shared == ["kubevip.cli.Survey", "kubevip.cli.survey", "kubevip.testing.Relay", "kubevip.testing.relay"]


def test_hooks_protocols_and_checks_belong_to_a_kind() -> None:
    rest = PAGE.split("\n## Other names, by module\n")[1]
    unsorted = re.findall(r"^#### `(.*\.(?:kubevip_|Supports|check_).*)`$", rest, re.MULTILINE)
    assert unsorted == [], "add them to SECTIONS in tools/plugin_api.py"


@pytest.mark.computing
def test_name_that_no_section_lists_appears_under_its_module(generator, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(generator, "SECTIONS", ())
    headings = re.findall(r"^#### `(.*)`$", "\n".join(generator.names_page()), re.MULTILINE)
    assert sorted(headings) == sorted(name for _, name in ENTRIES)


@pytest.mark.computing
def test_generator_fails_when_it_finds_no_definition(generator, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kubevip.errors, "__all__", ["NewError"], raising=False)
    with pytest.raises(LookupError, match="NewError"):
        list(generator.names_page())


@pytest.mark.computing
def test_generator_fails_when_a_section_has_an_unknown_name(generator, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(generator, "SECTIONS", (generator.Section("Checks", "", required="abc.Chek"),))
    with pytest.raises(LookupError, match=r"abc\.Chek"):
        list(generator.names_page())
