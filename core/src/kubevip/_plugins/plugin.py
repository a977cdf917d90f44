"""Loads one plugin, and checks everything about it that does not depend on other plugins.

A plugin is a module that an entry point of the group `kubevip` names. Its pluggy hooks yield commands and providers. A
provider describes one service, such as the election "raft", and how to open it. `registry.py` calls `load_plugin` for
each plugin, and every fault becomes a `PluginError` that names the plugin.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Mapping
from functools import cache, partial
from importlib import import_module, metadata
from typing import TYPE_CHECKING, Any, TypeVar

import attrs
import pluggy
from attrs import field, frozen

from kubevip import hookspecs
from kubevip._contract.desired import Kind
from kubevip._version import CORE_VERSION
from kubevip.abc import Command, Provider
from kubevip.errors import PluginError

if TYPE_CHECKING:
    from kubevip.abc import AnyProvider

ENTRY_POINT_GROUP = "kubevip"
CORE_DISTRIBUTION = "kubevip-core"

#: The hook that yields the providers of a kind.
HOOKS: Mapping[Kind, str] = {
    Kind.ELECTION: "kubevip_elections",
    Kind.ANNOUNCER: "kubevip_announcers",
    Kind.PROXY: "kubevip_proxies",
    Kind.SOURCE: "kubevip_config_sources",
    Kind.AGENT: "kubevip_agents",
    Kind.CHECK: "kubevip_checks",
    Kind.OBSERVER: "kubevip_observers",
}
COMMANDS_HOOK = "kubevip_commands"

_NAME = re.compile(r"[a-z0-9][a-z0-9-]*")

DescriptorT = TypeVar("DescriptorT", "Provider[Any, Any]", Command)


@frozen(kw_only=True)
class Origin:
    """A plugin to load: its name, the distribution it came with, and how to import it."""

    name: str
    distribution: str
    version: str = ""
    load: Callable[[], object] = field(eq=False)

    def error(self, message: str) -> PluginError:
        """Make an error that names this plugin."""
        return PluginError(self.name, self.distribution, message)


@frozen(kw_only=True)
class Plugin:
    """A loaded plugin, with its providers and commands."""

    origin: Origin
    providers: tuple[tuple[Kind, AnyProvider], ...] = ()
    commands: tuple[Command, ...] = ()

    @property
    def names(self) -> tuple[tuple[str, str], ...]:
        """The plugin's providers and commands, as ("election", "raft"), ("command", "lab")."""
        return (
            *((kind.value, provider.name) for kind, provider in self.providers),
            *(("command", command.name) for command in self.commands),
        )


def installed() -> list[Origin]:
    """Return every entry point of the group `kubevip`, by name and distribution."""
    found = list[Origin]()
    for point in metadata.entry_points(group=ENTRY_POINT_GROUP):
        about = point.dist.metadata if point.dist is not None else {"Name": "unknown", "Version": ""}  # read only once
        found.append(Origin(name=point.name, distribution=about["Name"], version=about["Version"], load=point.load))
    return sorted(found, key=lambda origin: (origin.name, origin.distribution))


def built_in() -> Origin:
    """Return the core's own plugin, which cannot be left out."""
    load = partial(import_module, "kubevip._plugins.builtin")
    return Origin(name="built-in", distribution=CORE_DISTRIBUTION, version=CORE_VERSION, load=load)


def load_plugin(origin: Origin) -> Plugin:
    """Import a plugin, call its hooks and check their results.

    :raises PluginError: for any fault of the plugin.
    """
    try:
        module = origin.load()
    except Exception as exc:
        raise origin.error(f"cannot be imported: {type(exc).__name__}: {exc}") from exc
    _refuse_unmarked(origin, module)
    manager = _manager()
    for earlier in manager.get_plugins():  # one plugin at a time, so each result has a known origin
        manager.unregister(earlier)
    try:
        manager.register(module, origin.name)
        manager.check_pending()
    except pluggy.PluginValidationError as exc:
        raise origin.error(f"implements a hook that does not exist, or with other parameters: {exc}") from exc
    providers = [
        (kind, _checked(origin, hook, provider))
        for kind, hook in HOOKS.items()
        for provider in _collect(origin, manager, hook, Provider)
    ]
    commands = _collect(origin, manager, COMMANDS_HOOK, Command)
    plugin = Plugin(origin=origin, providers=tuple(providers), commands=tuple(commands))
    for (kind, name), count in Counter(plugin.names).items():
        if count > 1:
            raise origin.error(f"provides the {kind} {name!r} {count} times")
    return plugin


@cache
def _manager() -> pluggy.PluginManager:
    """Return the plugin manager, which knows all hooks."""
    manager = pluggy.PluginManager("kubevip")
    manager.add_hookspecs(hookspecs)
    return manager


def _refuse_unmarked(origin: Origin, module: object) -> None:
    """Refuse a hook without its marker, which pluggy would pass over in silence."""
    for name in (*HOOKS.values(), COMMANDS_HOOK):
        function = getattr(module, name, None)
        if function is not None and not hasattr(function, "kubevip_impl"):
            raise origin.error(f"{name}() lacks the @hookimpl marker")


def _collect(origin: Origin, manager: pluggy.PluginManager, hook: str, wanted: type[DescriptorT]) -> list[DescriptorT]:
    """Call one hook, and return its results; raise PluginError unless each is a `wanted` with a valid name."""
    caller: pluggy.HookCaller = getattr(manager.hook, hook)
    try:
        results = caller()
        values: list[object] = [value for result in results for value in result]
    except Exception as exc:
        raise origin.error(f"{hook}() raised {type(exc).__name__}: {exc}") from exc
    if len(results) < len(caller.get_hookimpls()):  # pluggy drops None
        raise origin.error(f"{hook}() returned None, expected an iterable of {wanted.__name__}")
    descriptors: list[DescriptorT] = []
    for value in values:
        if not isinstance(value, wanted):
            raise origin.error(f"{hook}() yielded {value!r}, expected a {wanted.__name__}")
        name: object = value.name
        if not isinstance(name, str) or not _NAME.fullmatch(name):
            raise origin.error(f"{hook}() yielded the name {name!r}; use a-z, 0-9 and dashes")
        descriptors.append(value)
    return descriptors


def _checked(origin: Origin, hook: str, provider: AnyProvider) -> AnyProvider:
    """Return `provider`; raise PluginError if it cannot be opened, or its settings are no usable attrs classes."""
    if not callable(provider.open):
        raise origin.error(f"{hook}(): open of {provider.name!r} is {provider.open!r}, expected a function")
    for role, cls in (("config", provider.config), ("options", provider.options)):
        if cls is None and role == "options":
            continue
        if not isinstance(cls, type) or not attrs.has(cls):
            raise origin.error(f"{hook}(): {role} of {provider.name!r} is {cls!r}, expected an attrs class")
        try:
            attrs.resolve_types(cls)
        except NameError as exc:
            raise origin.error(f"{cls.__name__}: {exc}; types of its fields are needed at run time") from exc
    return provider
