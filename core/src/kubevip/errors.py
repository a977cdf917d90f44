"""The errors that kubevip raises on purpose.

Your plugin should raise the error class for its kind of plugin, or a subclass of that class. For example, an election
raises `ElectionError`, and an announcer raises `AnnounceError`. Convert the exceptions of your libraries to that class.

When a plugin's task fails, the core restarts the task after a delay that grows with each failure. If the error also
inherits from `Permanent`, the core does not restart the task.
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
    """A mixin for an error that a retry cannot fix until the configuration or the machine changes.

    If your error class also inherits from `Permanent`, the core does not retry the operation that failed.
    """


class Awaited:
    """A mixin for an error that means that this machine lacks something that may still appear.

    For example, an address, an interface, a mounted directory or a certificate file may be missing. If a plugin raises
    an error that inherits from `Awaited`, the core retries the failed operation once a second, without a time limit.
    The error's message appears in the log and in the status, so the message should name what is missing.
    """


class ConfigError(Permanent, KubevipError):
    """The configuration, or one object in the configuration, is invalid and was refused.

    The attribute `problems` lists all problems that were found, in the order in which they occur in the file.

    The plugin that read the configuration (the source) may have understood a part of it despite the problems. The
    attribute `rest` then holds that part as a `Desired`, and `rest.problems` includes the problems of this error. The
    core validates `rest` too, to find further problems.
    """

    def __init__(self, problems: Iterable[Problem], rest: Desired | None = None) -> None:
        self.problems: tuple[Problem, ...] = tuple(problems)
        self.rest = rest
        super().__init__("\n".join(map(str, self.problems)))


class UnknownNodeError(Awaited, ConfigError):
    """This machine is not a member yet, because it has none of the members' addresses."""


class PluginError(Permanent, KubevipError):
    """A plugin cannot be loaded, or has broken a rule of the plugin API.

    The message names the plugin's entry point and its distribution.
    """

    def __init__(self, plugin: str, distribution: str, message: str) -> None:
        self.plugin = plugin
        self.distribution = distribution
        super().__init__(f"plugin {plugin!r} of {distribution}: {message}")


class NotPermittedError(Permanent, KubevipError):
    """The operating system denies kubevip access to a capability, a namespace or an interface.

    A `kubevip` command that fails with this error exits with status 77.
    """


class ControlError(KubevipError):
    """The running daemon refused a request; the message is the daemon's own."""


class NoDaemonError(KubevipError):
    """No daemon answers at the control socket. A `kubevip` command that fails with this error exits with status 69."""


class ElectionError(KubevipError):
    """An election cannot continue.

    An election that raises this error must not have released its leases, because the virtual IPs may still be up on
    this node.
    """


class AnnounceError(KubevipError):
    """An address cannot be assigned, kept or announced on this node."""


class AddressInUse(AnnounceError):
    """Another machine, another program or another instance of kubevip already uses the address."""


class ProxyError(KubevipError):
    """A proxy cannot open a listener, or cannot keep the listener open."""


class SourceError(KubevipError):
    """A source of configuration cannot be read at the moment."""


class AgentError(KubevipError):
    """An agent cannot continue."""


def how_to_install(*extras: str) -> str:
    """Return the shell command that adds the optional packages `extras` to this installation of kubevip.

    The command installs the extras from the place that kubevip itself was installed from, such as a Git repository or a
    directory of wheels.
    """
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
