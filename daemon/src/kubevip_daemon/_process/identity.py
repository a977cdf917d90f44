"""Waits until this machine has the address of a configured member, which determines the node's name.

All nodes may share one configuration file, so a node finds out which member it is by looking for the member's address
on its interfaces. `node.py` runs this module instead of a node until that succeeds.

The address may appear late because of a slow DHCP server, an unplugged cable or a bond that needs some seconds. While
the node waits, the log and `kubevip status` name the missing address. The node also reloads the configuration when it
changes, because the mistake may be there.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from anyio import Event, move_on_after

from kubevip._contract.snapshot import ServiceStatus, Snapshot
from kubevip._plugins.machine import read_machine
from kubevip.errors import ConfigError, ControlError, UnknownNodeError
from kubevip_daemon._config.loading import load, node_name
from kubevip_daemon._config.validation import validate
from kubevip_daemon._process import control_socket as control
from kubevip_daemon._process.keeper import Command
from kubevip_daemon._process.status import status_of

if TYPE_CHECKING:
    from kubevip._plugins.registry import PluginRegistry
    from kubevip_daemon._config.loading import Loaded
    from kubevip_daemon._config.options import Options
    from kubevip_daemon._process.control_socket import Request

logger = logging.getLogger("kubevip.app")

POLL_SECONDS = 1.0


class Identification:
    """Checks once a second whether this machine has become a member."""

    def __init__(self, options: Options, registry: PluginRegistry, loaded: Loaded) -> None:
        self._options = options
        self._registry = registry
        self._loaded = loaded
        self._command_received = Event()
        self._is_stopped = False
        self._missing = ""  # the message that says which address is missing
        self._seen = self._stat_file()  # the version of the file that was read last

    async def wait(self) -> tuple[Options, Loaded] | None:
        """Return the options with the name of this node, and the configuration that has it; None when asked to stop."""
        async with control.serve(self._options.state_dir / "control.sock", self._answer):
            while not self._is_stopped:
                file = self._loaded.file
                try:
                    name = node_name(
                        self._options, node_name=file.node_name, members=file.members, machine=read_machine()
                    )
                except UnknownNodeError as error:
                    self._log_missing_address(error.problems[0].message)
                else:
                    logger.info("this machine is member %s now", name)
                    return self._options._replace(node=name), self._loaded
                with move_on_after(POLL_SECONDS):
                    await self._command_received.wait()
                self._follow_file()
        return None

    def _log_missing_address(self, missing: str) -> None:
        if missing != self._missing:
            logger.warning("waiting for the address of a member: %s", missing)
        self._missing = missing

    def obey(self, command: Command) -> None:
        """Carry out a command of the keeper."""
        self._is_stopped = self._is_stopped or command is Command.STOP
        if command is Command.RELOAD:
            self._seen = None
        self._command_received.set()

    def _stat_file(self) -> tuple[int, int, int] | None:
        try:
            found = self._options.config.stat() if self._options.config is not None else None
        except OSError:
            return None
        return (found.st_ino, found.st_mtime_ns, found.st_size) if found is not None else None

    def _follow_file(self) -> None:
        """Read the configuration again where it changed; a refused configuration changes nothing."""
        self._command_received = Event()
        seen = self._stat_file()
        if seen is None or seen == self._seen:
            return
        self._seen = seen
        try:
            loaded = load(self._options, self._registry)
            errors = validate((loaded.base,), loaded.file, self._registry).errors
        except ConfigError as error:
            errors = error.problems
        else:
            self._loaded = self._loaded if errors else loaded
        for problem in errors:
            logger.error("%s", problem)

    async def _answer(self, request: Request) -> object:
        """Answer the control socket: `status` shows what this node waits for, and all else is refused."""
        host = read_machine().host_name
        if request.verb != "status" or request.kind is not None:
            raise ControlError(f"{host} does not take part yet: {self._missing}")
        waiting = ServiceStatus(kind="node", name=host, provider="", state="waiting", problem=self._missing)
        snapshot = Snapshot(node=host, instance=self._options.instance, services=(waiting,))
        return dict(status_of(snapshot, {}, since=None, refused=None))
