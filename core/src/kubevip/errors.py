"""The errors that kubevip raises on purpose.

A plugin raises the error of its kind (`ElectionError`, `AnnounceError`, ...) or a subclass of it, and converts its
libraries' errors into these. The core restarts a failed task after a growing pause, unless the error is also
`Permanent`.
"""

from __future__ import annotations

import json
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip._contract.desired import Desired
    from kubevip._contract.places import Problem


class KubevipError(Exception):
    """Base of all errors of kubevip and its plugins."""


class Permanent:
    """Mixin: trying again cannot help until the configuration or the machine changes; the core does not retry."""


class Awaited:
    """Mixin: this machine lacks an address, an interface, a mount or a key that may still appear.

    The core retries once a second, without a time limit. The message appears in the log and in the status, and names
    what is missing.
    """


class ConfigError(Permanent, KubevipError):
    """The configuration, or one object of it, is refused; `problems` lists all its problems, in file order.

    `rest` is the readable part of the text, if the source could read one; its `problems` are the same. The core looks
    for further problems there.
    """

    def __init__(self, problems: Iterable[Problem], rest: Desired | None = None) -> None:
        self.problems: tuple[Problem, ...] = tuple(problems)
        self.rest = rest
        super().__init__("\n".join(map(str, self.problems)))


class UnknownNodeError(Awaited, ConfigError):
    """This machine is not a member yet, because it has none of the members' addresses."""


class PluginError(Permanent, KubevipError):
    """A plugin cannot be loaded or broke the plugin interface; names its entry point and its distribution."""

    def __init__(self, plugin: str, distribution: str, message: str) -> None:
        self.plugin = plugin
        self.distribution = distribution
        super().__init__(f"plugin {plugin!r} of {distribution}: {message}")


class NotPermittedError(Permanent, KubevipError):
    """The machine refuses a capability, a namespace or an interface. Exit status 77."""


class ControlError(KubevipError):
    """The running daemon refused a request; the message is the daemon's own."""


class NoDaemonError(KubevipError):
    """No daemon answers at the control socket. Exit status 69."""


class ElectionError(KubevipError):
    """An election cannot continue; nothing was released."""


class AnnounceError(KubevipError):
    """An address cannot be assigned, kept or announced on this node."""


class AddressInUse(AnnounceError):
    """Another machine, program or instance has the address."""


class ProxyError(KubevipError):
    """A listener cannot be opened or kept."""


class SourceError(KubevipError):
    """A source of configuration cannot be read at the moment."""


class AgentError(KubevipError):
    """An agent (a plugin's background task) cannot continue."""


def how_to_install(*extras: str) -> str:
    """Return the command that adds extras to this installation of kubevip, from the origin of kubevip itself."""
    from importlib import metadata
    from pathlib import Path
    from urllib.parse import unquote, urlsplit

    wanted = f"kubevip[{','.join(extras)}]"
    program = f"{sys.executable} -m pip install"
    try:
        distribution = metadata.distribution("kubevip")
    except metadata.PackageNotFoundError:
        return f"{program} '{wanted}'"
    installer = (distribution.read_text("INSTALLER") or "").strip()
    if installer in ("dpkg", "rpm", "tar"):
        target = "deb" if installer == "dpkg" else "packages"
        return f"make {target} EXTRAS={','.join(extras)}, and install that package"
    if installer == "uv":
        program = f"uv pip install --python {sys.executable}"
    # Pip records in direct_url.json where it got kubevip from (PEP 610)..
    match json.loads(distribution.read_text("direct_url.json") or "{}"):
        case {"url": str(url), "vcs_info": {"vcs": vcs, "commit_id": commit}}:
            return f"{program} '{wanted} @ {vcs}+{url}@{commit}'"
        case {"url": str(url), "dir_info": {"editable": True}}:
            return f"{program} -e '{unquote(urlsplit(url).path)}[{','.join(extras)}]'"
        case {"url": str(url), "dir_info": _}:
            return f"{program} '{wanted} @ {url}'"
        case {"url": str(url)} if (script := Path(unquote(urlsplit(url).path)).parent / "install").exists():
            return f"'{script}' '{sys.prefix}' {','.join(extras)}"
        case {"url": str(url)}:  # a wheel; the plugins' wheels are beside it
            return f"{program} --find-links '{url.rpartition('/')[0]}' '{wanted}'"
        case _:  # pip does not say whether that was an index or --find-links
            return f"{program} '{wanted}' (with the same --find-links as kubevip, if there was one)"
