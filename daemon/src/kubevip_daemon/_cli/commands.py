"""The built-in subcommands of `kubevip`, one function for each. `main.py` parses the command line and calls them.

Each function gets the parsed arguments and the process's options, and returns the exit status. Most send a request to
the running daemon over its control socket. Imports are inside the functions, so that each command starts quickly. An
"instance" is one named daemon on this machine (`--instance`).

A "provider" is one service that a plugin offers, such as the election "raft".
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from kubevip._version import COMMIT, __version__
from kubevip.errors import ConfigError, ControlError, NotPermittedError
from kubevip_keeper._exit_status import REFUSED

if TYPE_CHECKING:
    import argparse

    from kubevip.abc import Command
    from kubevip_daemon._config.options import Options

    CarryOut = Callable[[argparse.Namespace, Options], int]


def run(parsed: argparse.Namespace, options: Options) -> int:
    """Run the daemon until it is asked to stop; with `--rehearse`, only test that it could start."""
    from kubevip._contract.places import Place, Problem
    from kubevip_daemon._process.log import configure_logging
    from kubevip_daemon._process.node import rehearse
    from kubevip_daemon._process.node import run as run_node

    if str(options.config) == "-":
        raise ConfigError(
            [Problem(place=Place(file="--config"), message="expected a file; only check and plan read -")]
        )
    if parsed.rehearse:
        return rehearse(options)
    configure_logging(options.log_level, options.log_format, os.environ)
    return run_node(options)


def plugins(parsed: argparse.Namespace, options: Options) -> int:
    """List what the installed plugins provide: elections, proxies and other services, and commands."""
    from kubevip._plugins.plugin import built_in
    from kubevip._plugins.registry import PluginRegistry
    from kubevip.status._words import aligned

    registry = PluginRegistry.load(options.plugins)
    rows = list[tuple[str, ...]]()
    for plugin in registry.plugins:
        origin = f"{plugin.origin.distribution} {plugin.origin.version}".rstrip()
        name = "-" if plugin.origin.name == built_in().name else plugin.origin.name  # as `--plugins` takes it
        rows += [(kind.value, provider.name, origin, name, provider.summary) for kind, provider in plugin.providers]
        rows += [("command", command.name, origin, name, command.summary) for command in plugin.commands]
    table = aligned([("KIND", "NAME", "DISTRIBUTION", "PLUGIN", "SUMMARY"), *sorted(rows)])
    print(*table, *(f"broken: {error}" for error in registry.broken), sep="\n")
    return REFUSED if parsed.check and registry.broken else 0


def status(parsed: argparse.Namespace, options: Options) -> int:
    """Print the daemon's status."""
    from kubevip_daemon._cli.status import show, watch

    def show_status() -> int:
        return show(options.state_dir, as_json=parsed.json, check=parsed.check, ready=parsed.ready, local=parsed.local)

    return watch(show_status) if parsed.watch else show_status()


def move(parsed: argparse.Namespace, options: Options) -> int:
    """Move a group to another node."""
    return _send_request(options, "move", group=parsed.group, to=parsed.to)


def drain(parsed: argparse.Namespace, options: Options) -> int:
    """Move a node's addresses to other nodes, or let it take part again."""
    from kubevip.control import Client

    # A daemon of an older version would ignore these arguments, and drain its own node.
    if parsed.member or parsed.persist:
        process = Client(options.state_dir).request("process")
        if not isinstance(process, dict) or "config" not in process:
            raise ControlError("the running daemon is too old for NODE and --persist: run kubevip reload --upgrade")
    return _send_request(options, "drain", node=parsed.member, undo=parsed.undo, persist=parsed.persist, wait=True)


def backend(parsed: argparse.Namespace, options: Options) -> int:
    """Drain a backend, or enable it again."""
    return _send_request(options, "backend", name=parsed.name, drain=parsed.action == "drain")


def reload(parsed: argparse.Namespace, options: Options) -> int:
    """Ask the daemon to read its configuration again; with `--upgrade`, also to upgrade to the installed version."""
    if not parsed.upgrade:
        return _send_request(options, "reload", wait=True)
    from kubevip.control import Client
    from kubevip_daemon._cli.upgrade import upgrade

    print(upgrade(Client(options.state_dir)))
    return 0


def cleanup(parsed: argparse.Namespace, options: Options) -> int:
    """Let each plugin remove the addresses and rules that a dead daemon left. Refuse while the daemon runs."""
    from kubevip._contract.desired import Kind
    from kubevip._plugins.registry import PluginRegistry
    from kubevip.control import Client
    from kubevip_keeper._state.lock import Lock, LockHeldError

    registry = PluginRegistry.load(options.plugins)
    lock = None
    try:
        lock = Lock(str(options.state_dir / "lock"))
    except LockHeldError as error:
        who = f" (pid {error.pids[0]})" if error.pids else ""
        raise ControlError(f"instance {options.instance!r} runs{who}, so nothing was removed; stop it first") from None
    except FileNotFoundError, NotADirectoryError:
        pass  # the instance never ran, or its state was removed: its leftovers may still be on the machine
    except OSError as error:
        raise NotPermittedError(f"{error.filename}: {error.strerror}; run kubevip cleanup as root") from None
    try:
        removed: list[str] = []
        for kind in Kind:
            for provider in registry.providers(kind).values():
                if provider.cleanup is not None:
                    removed += provider.cleanup(options.instance, options.state_dir)
    finally:
        if lock is not None:
            os.close(lock.fd)
    for thing in removed:
        print(f"removed {thing}")
    if not removed:
        print(f"instance {options.instance} left nothing behind")
    elif lock is not None:
        Client(options.state_dir).record_offline_command("kubevip cleanup")
    return 0


def version(parsed: argparse.Namespace, options: Options) -> int:
    """Print the version, and the commit where it is known."""
    from kubevip._plugins.parts import find_commit

    commit = COMMIT or find_commit()
    print(f"kubevip {__version__}" + (f" (commit {commit})" if commit else ""))
    return 0


def of_plugin(command: Command) -> CarryOut:
    """Return the function that carries out a plugin's command."""

    def carry_out(parsed: argparse.Namespace, options: Options) -> int:
        from kubevip.control import Client

        return command.run(parsed, Client(options.state_dir))

    return carry_out


def _send_request(options: Options, verb: str, **args: object) -> int:
    from kubevip.control import Client

    print(Client(options.state_dir).request(verb, args))
    return 0
