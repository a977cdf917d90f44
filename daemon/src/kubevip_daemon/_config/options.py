"""The settings of one process, from its command line and environment; they are known before any file is read.

Several daemons can run on one machine; each is an "instance" with its own name and state directory.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from kubevip_keeper._state.place import DEFAULT_CONFIG, DEFAULT_INSTANCE, instance_name, state_dir_path

if TYPE_CHECKING:
    from collections.abc import Mapping

LOG_LEVELS = ("debug", "info", "warning", "error")
LOG_FORMATS = ("text", "json")


class Options(NamedTuple):  # not an attrs class: that import would double the time of `kubevip status`
    """The settings of one `kubevip` process, from its command line and its `KUBEVIP_...` environment variables.

    An option on the command line overrides the environment variable for the same setting.
    """

    config: Path | None = None
    """The configuration file. None means that other sources supply the whole configuration."""
    is_config_named: bool = True
    """Whether the user named the configuration file. If false, `config` is the default file, which may be missing."""
    plugins: tuple[str, ...] | None = None
    """The names of the plugins' entry points to load. With None, kubevip loads all installed plugins."""
    node: str | None = None
    """This node's name as the user gave it. With None, kubevip derives the name from the configuration and machine."""
    instance: str = DEFAULT_INSTANCE
    """The name that tells this daemon from others on the machine. A daemon changes only objects that bear its name."""
    state_dir: Path = Path("/var/lib/kubevip")
    """The absolute path of the directory with the lock, the control socket and the files that survive a restart."""
    log_level: str = "info"
    log_format: str = "text"
    insecure: bool = False
    """Whether peers without certificates are accepted."""
    trace_plugins: bool = False
    """Whether each registration of a plugin is logged."""


def options_from(given: Mapping[str, object], environment: Mapping[str, str]) -> Options:
    """Return the `Options` that result from the command line, the environment variables and the defaults.

    :param given: the options of the command line. An option that is missing or None counts as not given.
    :raises ValueError: when a value is malformed; the message names the option or variable.
    :raises kubevip_keeper._state.place.PlaceError: when the instance's name is malformed.
    """

    def pick(option: str, *variables: str) -> tuple[str | None, str]:
        """Return the value of an option, or else of the first variable that is set, and the name of its origin."""
        value = given.get(option)
        if value is not None:
            return str(value), "--" + option.replace("_", "-")
        for name in variables:
            if environment.get(name):
                return environment[name], name
        return None, ""

    def choose(option: str, variable: str, default: str, allowed: tuple[str, ...]) -> str:
        """Return the value of an option that must be one of `allowed`."""
        text, origin = pick(option, variable)
        chosen = (text or default).lower()
        if chosen not in allowed:
            raise ValueError(f"{origin}: expected one of {', '.join(allowed)}, got {text!r}")
        return chosen

    config, _ = pick("config", "KUBEVIP_CONFIG")
    plugins, _ = pick("plugins", "KUBEVIP_PLUGINS")
    node, _ = pick("node", "KUBEVIP_NODE", "NODE_NAME")
    given_instance, _ = pick("instance")
    given_state_dir, _ = pick("state_dir")
    instance = instance_name(given_instance, environment)
    return Options(
        config=Path(config or DEFAULT_CONFIG),
        is_config_named=bool(config),
        plugins=split_names(plugins) if plugins is not None else None,
        node=node,
        instance=instance,
        state_dir=Path(state_dir_path(given_state_dir, environment, instance)),
        log_level=choose("log_level", "KUBEVIP_LOG_LEVEL", "info", LOG_LEVELS),
        log_format=choose("log_format", "KUBEVIP_LOG_FORMAT", "text", LOG_FORMATS),
        insecure=bool(given.get("insecure")),
        trace_plugins=bool(given.get("trace_plugins")),
    )


def split_names(text: str) -> tuple[str, ...]:
    """Return the names of a comma-separated list, each once, in order."""
    return tuple(dict.fromkeys(name.strip() for name in text.split(",") if name.strip()))
