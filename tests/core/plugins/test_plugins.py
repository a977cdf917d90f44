from __future__ import annotations

import json
import re
import sys
from contextlib import asynccontextmanager
from types import ModuleType, SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
from attrs import frozen

from kubevip import Command, Kind, Provider, hookimpl
from kubevip._plugins.plugin import Origin, installed, load_plugin
from kubevip._plugins.registry import PluginRegistry, installable
from kubevip.errors import PluginError, how_to_install

if TYPE_CHECKING:
    import argparse
    from collections.abc import AsyncGenerator, Callable

    from kubevip import Host
    from kubevip.control import Client


@frozen
class Config:
    """Nothing to configure."""


@asynccontextmanager
async def open_nothing(config: Config, host: Host) -> AsyncGenerator[Any]:
    yield None


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--loud", action="store_true")


def say_hello(args: argparse.Namespace, client: Client) -> int:
    return 0


def provider(name: str = "x", **fields: Any) -> Provider[Any, Any]:
    values: dict[str, Any] = {"name": name, "summary": name, "config": Config, "open": open_nothing} | fields
    return Provider(**values)


def module(**hooks: Callable[[], Any]) -> ModuleType:
    made = ModuleType("made")
    for name, function in hooks.items():
        setattr(made, name, hookimpl(function))
    return made


def origin(name: str, loaded: object, distribution: str = "") -> Origin:
    def load() -> object:
        if isinstance(loaded, Exception):
            raise loaded
        return loaded

    return Origin(name=name, distribution=distribution or f"dist-{name}", load=load)


RAFT = origin("raft", module(kubevip_elections=lambda: [provider("raft")]))
ARP = origin("arp", module(kubevip_announcers=lambda: (provider(name) for name in ("address", "arp"))))
HELLO = origin(
    "hello",
    module(
        kubevip_commands=lambda: [Command(name="hello", summary="Say hello", configure=configure, run=say_hello)],
        kubevip_observers=lambda: [provider("hello")],
    ),
)
BROKEN = origin("broken", ImportError("no module named scapy"))


def test_registry_finds_providers_by_kind_and_name() -> None:
    registry = PluginRegistry.load(origins=[RAFT, ARP, HELLO])
    assert set(registry.providers(Kind.ELECTION)) == {"single", "raft"}
    assert set(registry.providers(Kind.ANNOUNCER)) == {"address", "arp"}
    assert set(registry.providers(Kind.SOURCE)) == {"static"}
    assert registry.provider(Kind.PROXY, "raft") is None
    found = registry.provider(Kind.ELECTION, "raft")
    assert found is not None
    assert found.name == "raft"
    assert set(registry.commands()) == {"hello"}
    assert registry.broken == ()


def test_broken_plugin_harms_nobody_when_not_selected(caplog: pytest.LogCaptureFixture) -> None:
    registry = PluginRegistry.load(origins=[BROKEN, RAFT])
    assert registry.provider(Kind.ELECTION, "raft") is not None
    assert [str(error) for error in registry.broken] == [
        "plugin 'broken' of dist-broken: cannot be imported: ImportError: no module named scapy"
    ]
    assert "dist-broken" in caplog.text
    assert "no module named scapy" in registry.why_missing(Kind.ANNOUNCER, "broken")
    assert registry.why_missing(Kind.ANNOUNCER, "x").startswith(
        "no plugin provides the announcer 'x' (there is none; broken: broken)"
    )


def test_broken_plugin_is_fatal_when_selected() -> None:
    with pytest.raises(PluginError, match="no module named scapy"):
        PluginRegistry.load(["raft", "broken"], origins=[BROKEN, RAFT])


def test_registry_imports_only_what_is_selected() -> None:
    registry = PluginRegistry.load(["raft"], origins=[BROKEN, RAFT, ARP])
    assert set(registry.providers(Kind.ANNOUNCER)) == set()
    assert registry.broken == ()
    assert (
        registry.why_missing(Kind.ANNOUNCER, "arp")
        == "announcer 'arp' is installed but not loaded; add it to --plugins"
    )
    assert registry.why_missing(Kind.ANNOUNCER, "address").endswith("not loaded; add arp to --plugins")
    assert "not loaded: broken, arp); check the name, or add its plugin to --plugins" in registry.why_missing(
        Kind.ANNOUNCER, "smoke"
    )


def test_hint_names_only_an_extra_that_has_the_provider() -> None:
    registry = PluginRegistry.load([], origins=[])
    assert "[checks]" in registry.why_missing(Kind.CHECK, "http")
    assert "[http]" in registry.why_missing(Kind.PROXY, "http")
    assert "pip" not in registry.why_missing(Kind.CHECK, "nft")
    assert "`kubevip reload --upgrade`" in registry.why_missing(Kind.CHECK, "nft")  # the daemon may not see it yet


def test_name_selects_every_entry_point_of_that_name() -> None:
    election = origin("k8s", module(kubevip_elections=lambda: [provider("k8s")]), "kubevip-election-k8s")
    source = origin("k8s", module(kubevip_config_sources=lambda: [provider("k8s")]), "kubevip-source-k8s")
    registry = PluginRegistry.load(["k8s"], origins=[election, source, RAFT])
    assert registry.provider(Kind.ELECTION, "k8s") is not None
    assert registry.provider(Kind.SOURCE, "k8s") is not None
    assert registry.provider(Kind.ELECTION, "raft") is None


def test_implied_plugin_is_loaded_beside_a_selection() -> None:
    file = origin("file", module(kubevip_config_sources=lambda: [provider("file")]))
    for select in (["raft"], ["raft", "file"], []):
        registry = PluginRegistry.load(select, also=["file"], origins=[file, RAFT])
        assert registry.provider(Kind.SOURCE, "file") is not None
    assert PluginRegistry.load([], also=["file"], origins=[RAFT]).provider(Kind.SOURCE, "file") is None


def test_unknown_plugin_is_refused_with_a_list() -> None:
    with pytest.raises(PluginError, match=r"--plugins: there is no plugin 'ratf', did you mean .raft."):
        PluginRegistry.load(["ratf"], origins=[RAFT, ARP])


def test_missing_plugin_is_named_with_its_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kubevip._plugins.registry.installable", lambda: frozenset({"raft"}))
    with pytest.raises(PluginError, match=re.escape(how_to_install("raft"))):
        PluginRegistry.load(["raft"], origins=[ARP])
    assert PluginRegistry.load(origins=[]).why_missing(Kind.ELECTION, "raft") == (
        f"election 'raft' is not installed; {how_to_install('raft')}"
    )


GIT = {"url": "https://example.com/k.git", "vcs_info": {"vcs": "git", "commit_id": "c0ffee"}}


@pytest.mark.parametrize(
    ("installer", "origin", "command"),
    [
        ("pip", GIT, "PYTHON -m pip install 'kubevip[raft,arp] @ git+https://example.com/k.git@c0ffee'"),
        ("uv", GIT, "uv pip install --python PYTHON 'kubevip[raft,arp] @ git+https://example.com/k.git@c0ffee'"),
        ("pip", {"url": "file:///src/k", "dir_info": {}}, "PYTHON -m pip install 'kubevip[raft,arp] @ file:///src/k'"),
        ("pip", {"url": "file:///a%20b", "dir_info": {"editable": True}}, "PYTHON -m pip install -e '/a b[raft,arp]'"),
        (
            "pip",
            {"url": "file:///dist/kubevip-0.1.0-py3-none-any.whl", "archive_info": {}},
            "PYTHON -m pip install --find-links 'file:///dist' 'kubevip[raft,arp]'",
        ),
        (
            "pip",
            None,
            "PYTHON -m pip install 'kubevip[raft,arp]' (with the same --find-links as kubevip, if there was one)",
        ),
    ],
)
def test_advice_to_install_fits_this_installation(
    monkeypatch: pytest.MonkeyPatch, installer: str, origin: object, command: str
) -> None:
    files = {"INSTALLER": installer, "direct_url.json": json.dumps(origin) if origin else None}
    monkeypatch.setattr("importlib.metadata.distribution", lambda name: SimpleNamespace(read_text=files.get))
    assert how_to_install("raft", "arp") == command.replace("PYTHON", sys.executable)


def test_extras_come_from_the_root_distribution() -> None:
    assert {"raft", "arp", "tcp"} <= installable()


def test_name_of_two_distributions_is_refused() -> None:
    other = origin("bgp", module(kubevip_announcers=lambda: [provider("arp"), provider("bgp")]), "someone-else")
    message = "plugin 'bgp' of someone-else: provides the announcer 'arp', which dist-arp provides too"
    with pytest.raises(PluginError, match=message):
        PluginRegistry.load(["arp", "bgp"], origins=[ARP, other])
    registry = PluginRegistry.load(origins=[ARP, other])
    assert set(registry.providers(Kind.ANNOUNCER)) == {"address", "bgp"}
    assert message in registry.why_missing(Kind.ANNOUNCER, "arp")


def unmarked() -> ModuleType:
    made = ModuleType("made")
    made.kubevip_elections = lambda: [provider()]
    return made


@frozen
class Unresolvable:
    field: Nowhere  # noqa: F821


def none() -> None:
    return None


def failing() -> list[Any]:
    raise RuntimeError("boom")


@pytest.mark.parametrize(
    ("loaded", "message"),
    [
        (SyntaxError("bad"), "cannot be imported: SyntaxError: bad"),
        (module(kubevip_elektions=none), "hook that does not exist, or with other parameters: .*kubevip_elektions"),
        (module(kubevip_elections=lambda config: []), "hook that does not exist, or with other parameters"),
        (unmarked(), r"kubevip_elections\(\) lacks the @hookimpl marker"),
        (module(kubevip_elections=lambda: provider()), r"kubevip_elections\(\) raised TypeError: .*not iterable"),
        (module(kubevip_elections=lambda: ["raft"]), r"kubevip_elections\(\) yielded 'raft', expected a Provider"),
        (module(kubevip_elections=none), r"kubevip_elections\(\) returned None, expected an iterable of Provider"),
        (module(kubevip_commands=lambda: [provider()]), r"kubevip_commands\(\) yielded .*, expected a Command"),
        (module(kubevip_elections=failing), r"kubevip_elections\(\) raised RuntimeError: boom"),
        (module(kubevip_elections=lambda: [provider("Raft!")]), "yielded the name 'Raft!'"),
        (module(kubevip_elections=lambda: [provider(name=7)]), "yielded the name 7"),
        (
            module(kubevip_elections=lambda: [provider(config=dict)]),
            "config of 'x' is <class 'dict'>, expected an attrs",
        ),
        (module(kubevip_elections=lambda: [provider(options="a")]), "options of 'x' is 'a', expected an attrs class"),
        (module(kubevip_elections=lambda: [provider(config=Unresolvable)]), "'Nowhere' is not defined; types of its"),
        (module(kubevip_elections=lambda: [provider(open=None)]), "open of 'x' is None, expected a function"),
        (module(kubevip_elections=lambda: [provider(), provider()]), "provides the election 'x' 2 times"),
    ],
)
def test_plugin_that_breaks_the_interface_is_named(loaded: object, message: str) -> None:
    with pytest.raises(PluginError, match=message) as caught:
        load_plugin(origin("bad", loaded))
    assert (caught.value.plugin, caught.value.distribution) == ("bad", "dist-bad")


def test_module_without_hooks_provides_nothing() -> None:
    assert load_plugin(origin("empty", ModuleType("empty"))).names == ()


def test_tracing_says_what_each_plugin_registered(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "kubevip.plugins")
    PluginRegistry.load(origins=[ARP], trace=True)
    assert "registered plugin=arp distribution=dist-arp provides=announcer address, announcer arp" in caplog.text


def test_registry_finds_all_plugins_of_this_repository() -> None:
    assert {"file", "raft", "arp", "tcp"} <= {found.name for found in installed()}
