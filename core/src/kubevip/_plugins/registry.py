"""The registry of a process's plugins: loads them, and looks up their providers and commands by name.

A provider is one service that a plugin offers, such as the election "raft". If a provider is missing, the registry
explains why, and which pip extra installs it.

A plugin that cannot be imported or breaks the interface is set aside and listed. It is fatal only if `--plugins` names
it, or a configuration names one of its providers. The same holds for a name that two plugins provide.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from importlib import metadata
from typing import TYPE_CHECKING

from kubevip._contract.desired import Kind
from kubevip._plugins.plugin import Origin, Plugin, built_in, installed, load_plugin
from kubevip._plugins.spelling import did_you_mean
from kubevip.errors import PluginError, how_to_install

if TYPE_CHECKING:
    from kubevip.abc import AnyProvider, Command

log = logging.getLogger("kubevip.plugins")

ROOT_DISTRIBUTION = "kubevip"

#: In this group of entry points the distribution `kubevip` names the extra for each provider: "check.http = checks".
EXTRAS_GROUP = "kubevip.extras"


class UnknownPluginError(PluginError):
    """`--plugins` names a plugin that is not installed."""

    def __init__(self, name: str, installed: Sequence[str]) -> None:
        super().__init__(name, "", "")
        remedy = f"; {how_to_install(name)}" if name in installable() else did_you_mean(name, installed)
        self.args = (f"--plugins: there is no plugin {name!r}{remedy}",)


class PluginRegistry:
    """The providers of the loaded plugins, by kind and name. Each process and test has its own registry."""

    def __init__(
        self, plugins: Sequence[Plugin], broken: Sequence[PluginError] = (), left_out: Sequence[Origin] = ()
    ) -> None:
        self.plugins = tuple(plugins)
        self.left_out = tuple(left_out)
        """The plugins that are installed, but were not selected."""
        self._installed: set[str] | None = None  # the names of the installed plugins, if it was loaded from them
        self._conflicts = dict(_conflicts(plugins))
        self.broken = (*broken, *self._conflicts.values())
        """The errors of broken plugins, which may be unused."""

    @classmethod
    def load(
        cls,
        select: Iterable[str] | None = None,
        *,
        also: Iterable[str] = (),
        origins: Sequence[Origin] | None = None,
        trace: bool = False,
    ) -> PluginRegistry:
        """Load plugins.

        :param select: names of entry points; each selects every entry point called so. None: all installed plugins.
        :param also: names that are implied if they are installed ("file" where there is a configuration file).
        :param origins: the plugins to choose from; None: the installed entry points.
        :raises PluginError: when a selected plugin is not installed or broken, or two selected ones provide the same
            name. Without a selection nothing is raised: see `broken`.
        """
        available = installed() if origins is None else list(origins)
        names = None if select is None else {*select, *also}
        if select is not None:
            _refuse_unknown(select, available)
        taken = [origin for origin in available if names is None or origin.name in names]
        plugins: list[Plugin] = []
        broken: list[PluginError] = []
        for origin in (built_in(), *taken):
            try:
                plugin = load_plugin(origin)
            except PluginError as error:
                if names is not None:
                    raise
                broken.append(error)
            else:
                if any(_is_same(plugin, it) for it in plugins):
                    continue
                plugins.append(plugin)
                if trace:
                    _trace(plugin)
        registry = cls(plugins, broken, [origin for origin in available if origin not in taken])
        if origins is None:
            registry._installed = {origin.name for origin in available}
        if names is not None and registry.broken:
            raise registry.broken[0]
        for problem in registry.broken:
            log.warning("%s", problem)
        return registry

    def providers(self, kind: Kind) -> Mapping[str, AnyProvider]:
        """Return the providers of `kind` by name, except for names that two plugins provide."""
        return {
            provider.name: provider
            for plugin in self.plugins
            for its_kind, provider in plugin.providers
            if its_kind is kind and (kind.value, provider.name) not in self._conflicts
        }

    def provider(self, kind: Kind, name: str) -> AnyProvider | None:
        """Return the provider of `kind` that is called `name`, if it is loaded."""
        return self.providers(kind).get(name)

    def commands(self) -> Mapping[str, Command]:
        """Return the subcommands that plugins add, by name."""
        return {
            command.name: command
            for plugin in self.plugins
            for command in plugin.commands
            if ("command", command.name) not in self._conflicts
        }

    def variables(self) -> Mapping[str, str]:
        """Return the variables of the environment that plugins have options for, by option."""
        return {
            option: variable
            for plugin in self.plugins
            for _, provider in plugin.providers
            for option, variable in provider.variables.items()
        }

    def why_missing(self, kind: Kind, name: str) -> str:
        """Explain why there is no provider `name` of `kind`, with a remedy."""
        why = self.why_not_loaded(kind, name)
        if why:
            return why
        known = f"there is {', '.join(sorted(self.providers(kind))) or 'none'}"
        remedy = "check the name, or install its plugin; a running daemon then needs `kubevip reload --upgrade`"
        if self.left_out:
            known += f"; not loaded: {', '.join(origin.name for origin in self.left_out)}"
            remedy = "check the name, or add its plugin to --plugins; `kubevip plugins` shows the names"
        if self.broken:
            known += f"; broken: {', '.join(error.plugin for error in self.broken)}"
        return f"no plugin provides the {kind.value} {name!r} ({known}); {remedy}"

    def why_not_loaded(self, kind: Kind, name: str) -> str:
        """Explain why a known provider is not loaded, with a remedy; "" when no such provider is known."""
        conflict = self._conflicts.get((kind.value, name))
        if conflict is not None:
            return str(conflict)
        what = f"{kind.value} {name!r}"
        extra = extra_with(kind.value, name)
        plugin = extra or (name if name not in installable() else "")  # a third party's is usually named like it
        for error in self.broken:
            if error.plugin == (plugin or name):
                return f"{what} cannot be used: {error}"
        if any(origin.name == plugin for origin in self.left_out):
            return f"{what} is installed but not loaded; add {'it' if plugin == name else plugin} to --plugins"
        new = self._installed_since()
        if new and (not extra or extra in new):
            names = ", ".join(sorted(new))
            return f"{what} is not loaded: {names} was installed after kubevip started; run: kubevip reload --upgrade"
        return f"{what} is not installed; {how_to_install(extra)}" if extra else ""

    def _installed_since(self) -> set[str]:
        return set() if self._installed is None else {origin.name for origin in installed()} - self._installed


def installed_providers() -> Mapping[Kind, Mapping[str, AnyProvider]]:
    """Load all installed plugins, and return their providers by kind and name."""
    registry = PluginRegistry.load()
    return {kind: registry.providers(kind) for kind in Kind}


@cache  # `kubevip.control.follow` fails ten times a second while it waits for a daemon
def how_to_configure() -> str:
    """Return the first step on a machine without a configuration, by the commands that are installed."""
    if extra_with("command", "init") in {origin.name for origin in installed()}:
        return "run `kubevip init ADDRESS` to start a cluster, or `kubevip join` to add this machine to one"
    return "write that file first; `kubevip sample config --native` prints an example"


def extra_with(kind: str, name: str) -> str:
    """Return the extra of the distribution `kubevip` that brings a provider or a "command"; "" if there is none."""
    try:
        points = metadata.distribution(ROOT_DISTRIBUTION).entry_points
    except metadata.PackageNotFoundError:
        return ""
    found = points.select(group=EXTRAS_GROUP, name=f"{kind}.{name}")
    return next((point.value.replace("_", "-") for point in found), "")


def installable() -> frozenset[str]:
    """Return the extras of the distribution `kubevip`, from its own metadata."""
    try:
        extras = metadata.metadata(ROOT_DISTRIBUTION).get_all("Provides-Extra")
    except metadata.PackageNotFoundError:
        return frozenset()
    return frozenset(extras or ())


def _is_same(plugin: Plugin, other: Plugin) -> bool:
    """Return whether a distribution offers one plugin under two names, so that either name selects the plugin."""
    has_same_content = (plugin.providers, plugin.commands) == (other.providers, other.commands)
    return plugin.origin.distribution == other.origin.distribution and bool(plugin.names) and has_same_content


def _conflicts(plugins: Sequence[Plugin]) -> Iterable[tuple[tuple[str, str], PluginError]]:
    """Yield the kind and name of each provider or command that two plugins offer, with an error."""
    first: dict[tuple[str, str], Origin] = {}
    for plugin in plugins:
        for kind, name in plugin.names:
            other = first.setdefault((kind, name), plugin.origin)
            if other is not plugin.origin:
                message = (
                    f"provides the {kind} {name!r}, which {other.distribution} provides too; uninstall one of them"
                )
                yield (kind, name), plugin.origin.error(message)


def _refuse_unknown(wanted: Iterable[str], available: Sequence[Origin]) -> None:
    names = sorted({origin.name for origin in available})
    for name in sorted(set(wanted) - set(names)):
        raise UnknownPluginError(name, names)


def _trace(plugin: Plugin) -> None:
    provided = ", ".join(f"{kind} {name}" for kind, name in plugin.names) or "nothing"
    log.info(
        "registered plugin=%s distribution=%s provides=%s", plugin.origin.name, plugin.origin.distribution, provided
    )
