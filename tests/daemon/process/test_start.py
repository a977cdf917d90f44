from __future__ import annotations

from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from attrs import frozen

from kubevip import Instance, Kind, Provider, Section
from kubevip._plugins.plugin import Origin, Plugin, built_in, load_plugin
from kubevip._plugins.registry import PluginRegistry
from kubevip_daemon._config.loading import load, sources_from_environment
from kubevip_daemon._config.options import Options

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping

    from kubevip import Host
    from kubevip.abc import ConfigSource


@frozen
class Config:
    greeting: str = ""


@asynccontextmanager
async def open_source(config: Config, host: Host) -> AsyncGenerator[ConfigSource]:
    raise AssertionError("nothing is opened before it runs")
    yield  # makes it a generator


def from_environment(environment: Mapping[str, str]) -> Section | None:
    greeting = environment.get("GREETING")
    return Section(provider="greeter", data={"greeting": greeting}) if greeting else None


GREETER = Provider(name="greeter", summary="", config=Config, open=open_source, default=from_environment)
GREETING = Instance(kind=Kind.SOURCE, name="greeter", section=Section(provider="greeter", data={"greeting": "hello"}))


@pytest.fixture
def registry() -> PluginRegistry:
    origin = Origin(name="greeter", distribution="the test", load=lambda: None)
    plugin = Plugin(origin=origin, providers=((Kind.SOURCE, GREETER),))
    return PluginRegistry([load_plugin(built_in()), plugin])


@pytest.fixture
def options(tmp_path: Path) -> Options:
    return Options(config=tmp_path / "config.yaml", is_config_named=False, plugins=("greeter",))


def test_source_stands_in_when_the_usual_file_is_missing(registry: PluginRegistry, options: Options) -> None:
    assert sources_from_environment(options, registry, {"GREETING": "hello"}) == (GREETING,)
    assert sources_from_environment(options, registry, {}) == ()


def test_load_returns_the_source_that_stands_in(
    registry: PluginRegistry, options: Options, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GREETING", "hello")
    loaded = load(options, registry)
    assert loaded.base.instances == (GREETING,)


def test_file_outranks_the_environment_when_it_is_there(registry: PluginRegistry, options: Options) -> None:
    assert options.config is not None
    options.config.write_text("")
    assert sources_from_environment(options, registry, {"GREETING": "hello"}) == ()


@pytest.mark.parametrize("change", [{"is_config_named": True}, {"plugins": None}, {"config": None}])
def test_source_stands_in_only_when_its_plugin_was_named(
    registry: PluginRegistry, options: Options, change: dict[str, Any]
) -> None:
    assert sources_from_environment(options._replace(**change), registry, {"GREETING": "hello"}) == ()
