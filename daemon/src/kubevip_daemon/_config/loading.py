"""Reads the configuration before anything runs, and finds out which configured node this machine is."""

from __future__ import annotations

import os
from random import Random
from typing import TYPE_CHECKING

from anyio.from_thread import start_blocking_portal
from attrs import evolve, frozen

from kubevip._contract.calls.host import Host
from kubevip._contract.desired import Desired, Instance, Kind, Section
from kubevip._contract.names import BASE_PLUGIN, FILE_SOURCE
from kubevip._contract.places import Place, Places, Problem
from kubevip._plugins.registry import PluginRegistry, how_to_configure
from kubevip._structuring.structure import structure
from kubevip.abc import SupportsLoad
from kubevip.errors import ConfigError, UnknownNodeError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from kubevip._contract.desired import Member
    from kubevip._contract.machine import Machine
    from kubevip.abc import AnyProvider
    from kubevip_daemon._config.options import Options

#: The origin of a configuration that is in no file.
ENVIRONMENT = "environment"


@frozen(kw_only=True, repr=False)  # a file may be large
class Loaded:
    """The snapshots of the command line (`base`) and of the configuration file, with the problems of the file.

    `origin` is the path of the file, or `ENVIRONMENT` if the configuration comes from environment variables.
    """

    base: Desired
    file: Desired
    origin: str = ""


def base_of(config: Path | None) -> Desired:
    """Return the command line's snapshot: the file source, where there is a file."""
    if config is None:
        return Desired()
    section = Section(provider=FILE_SOURCE, data={"path": str(config)}, places=Places(root=Place(file="--config")))
    return Desired(instances=(Instance(kind=Kind.SOURCE, name=FILE_SOURCE, section=section),))


def load_plugins(options: Options) -> PluginRegistry:
    """Load the plugins that were asked for, the base plugin, and the file source that a configuration file implies.

    :raises PluginError: see `PluginRegistry.load`.
    """
    implied = (BASE_PLUGIN, FILE_SOURCE) if options.config is not None else (BASE_PLUGIN,)
    return PluginRegistry.load(options.plugins, also=implied, trace=options.trace_plugins)


def sources_from_environment(
    options: Options, registry: PluginRegistry, environment: Mapping[str, str]
) -> tuple[Instance, ...]:
    """Return the sources that environment variables configure; empty if there is a configuration file.

    Only the plugins that `--plugins` names are asked, because a variable meant for another program could otherwise
    configure kubevip. They get the plugin names in KUBEVIP_PLUGINS, even if the names came from the option.
    """
    if options.is_config_named or options.plugins is None or options.config is None or not _is_missing(options.config):
        return ()
    environment = {**environment, "KUBEVIP_PLUGINS": ",".join(options.plugins)}
    found: list[Instance] = []
    for name, provider in registry.providers(Kind.SOURCE).items():
        section = provider.default(environment) if provider.default is not None else None
        if section is not None:
            found.append(Instance(kind=Kind.SOURCE, name=name, section=section))
    return tuple(found)


def _is_missing(path: Path) -> bool:
    """Return whether the file is missing; a file that this user may not see counts as present."""
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return True
    except OSError:
        return False
    return False


def load(options: Options, registry: PluginRegistry) -> Loaded:
    """Read the configuration once, without side effects. This needs no event loop, and may be called inside one.

    :raises ConfigError: when there is no configuration, or it cannot be read.
    """
    instances = sources_from_environment(options, registry, os.environ)
    if instances:
        return Loaded(base=Desired(instances=instances), file=Desired(), origin=ENVIRONMENT)
    base = base_of(options.config)
    if not base.instances:
        return Loaded(base=base, file=Desired())
    section = base.instances[0].section
    provider = registry.provider(Kind.SOURCE, FILE_SOURCE)
    if provider is None:
        raise ConfigError([section.places.problem(registry.why_missing(Kind.SOURCE, FILE_SOURCE))])
    host = Host(
        node_name="",
        instance=options.instance,
        state_dir=options.state_dir,
        rng=Random(0),
        will=lambda order, function, payload: None,
    )
    try:
        file = _read_file(provider, section, host)
    except ConfigError as error:
        if options.config is None or options.is_config_named or not _is_missing(options.config):
            raise
        first, *others = error.problems
        raise ConfigError([evolve(first, message=f"{first.message}; {how_to_configure()}"), *others]) from None
    return Loaded(base=base, file=file, origin=str(options.config))


def _read_file(provider: AnyProvider, section: Section, host: Host) -> Desired:
    """Open the file source, and return its snapshot together with the problems of the file.

    Opening a provider needs an event loop. That loop gets a thread of its own, because the caller may block another.
    """
    opening = provider.open(structure(section, provider.config), host)
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(opening) as source:
        if not isinstance(source, SupportsLoad):
            raise ConfigError([section.places.problem(f"source {FILE_SOURCE!r} cannot be read before it runs")])
        try:
            desired, warnings = source.load()
        except ConfigError as error:
            if error.rest is None:
                raise
            return error.rest
        return evolve(desired, problems=warnings)


def node_name(options: Options, *, node_name: str | None, members: Sequence[Member], machine: Machine) -> str:
    """Return this node's name.

    The name is the first of these that exists: the option or environment variable, the name in the file, the member
    with this machine's host name, the member with one of this machine's addresses. If no members are configured, it is
    the host name.

    :param node_name: the name that the file gives to the machine that reads it (`localPeer.id`).
    :raises UnknownNodeError: when members are configured and this machine is none of them; the message lists both.
    :raises ConfigError: when it is more than one of them.
    """
    if options.node is not None:
        return options.node
    if node_name is not None:
        return node_name
    host = machine.host_name.lower()
    if not members:
        return host
    for name in (host, host.partition(".")[0]):
        if any(member.name == name for member in members):
            return name
    here = [member.name for member in members if machine.device_of(member.address)]
    if len(here) == 1:
        return here[0]
    configured = ", ".join(f"{member.name} {member.address}" for member in members)
    addresses = (address.ip for interface in machine.interfaces for address in interface.addresses)
    own = ", ".join(str(address) for address in addresses if not address.is_loopback and not address.is_link_local)
    found = "is more than one" if here else "is none"
    error_type = ConfigError if here else UnknownNodeError
    message = f"this machine {found} of the configured members ({configured}): it is {host} with {own or 'no address'}"
    raise error_type([Problem(place=Place(file="--node"), message=f"{message}; say which one with --node")])
