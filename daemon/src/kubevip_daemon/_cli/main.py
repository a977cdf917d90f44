"""The command line of `kubevip`: the subcommands, their options and their exit statuses.

Exit statuses: 0 success; 1 the command ran and the result is bad; 2 usage error; 69 no daemon answers; 77 permission
denied; 78 the configuration or a plugin is invalid. Each command imports its modules when it is called, so that the
parser and `kubevip version` start quickly. Plugins are loaded only for help, and for a command or an option that the
core does not know.
"""

from __future__ import annotations

import argparse
import gc
import os
import sys
from typing import TYPE_CHECKING, NoReturn

from kubevip.errors import ConfigError, KubevipError, NoDaemonError, NotPermittedError, PluginError
from kubevip.status import redact
from kubevip_daemon._cli import commands
from kubevip_daemon._cli.help import CONFIGURE, GET_STARTED, MAINTAIN, Entry, ParserWithCategories
from kubevip_daemon._config.options import LOG_FORMATS, LOG_LEVELS, options_from
from kubevip_keeper._exit_status import BAD_RESULT, NO_DAEMON, NOT_PERMITTED, REFUSED, USAGE
from kubevip_keeper._state.place import PlaceError, has_systemd_unit

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from kubevip_daemon._cli.commands import CarryOut

#: As shells report a process that SIGINT ended.
INTERRUPTED = 130

_GC_THRESHOLD = 100_000


def run_as_process(arguments: Sequence[str]) -> int:
    """Carry out the command line of a process that ends afterwards; return the exit status.

    Garbage collection is postponed, because it would take a fifth of a command's time, and nearly all objects that
    imports create live until the process ends.
    """
    gc.set_threshold(_GC_THRESHOLD)
    status = main(arguments)
    gc.freeze()
    return status


def main(arguments: Sequence[str] | None = None) -> int:
    """Carry out a command line (default: this process's own); return the exit status."""
    arguments = _translate_aliases(sys.argv[1:] if arguments is None else list(arguments))
    reconfigure = getattr(sys.stdout, "reconfigure", None)
    if reconfigure is not None:
        reconfigure(errors="backslashreplace")  # the terminal's encoding may lack a character of a name
    parser = _make_parser()
    if not arguments or arguments[0] not in parser.names:
        _add_plugin_commands(parser, arguments[0] if arguments else "")
    try:
        if arguments and not arguments[0].startswith("-") and arguments[0] not in parser.names:
            return _fail(_why_unknown(arguments[0], parser.names), USAGE)
        if arguments[:1] == ["run"] and {"-h", "--help"} & {*arguments}:
            _add_plugin_options(parser.of("run"))
        parsed, unknown = parser.whole.parse_known_args(arguments)
        if unknown and parsed.command == "run":
            _add_plugin_options(parser.of("run"))
            parsed, unknown = parser.whole.parse_known_args(arguments)
        if unknown:
            _refuse_arguments(parser.of(parsed.command), unknown)
    except SystemExit as stop:  # argparse has printed usage, an error or help
        return stop.code if isinstance(stop.code, int) else USAGE
    if parsed.command is None:
        parser.whole.print_help(sys.stderr)
        return USAGE
    try:
        status = _run_command(parsed)
        sys.stdout.flush()
    except BrokenPipeError:  # the reader, such as `head`, has closed the pipe
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return BAD_RESULT
    except KeyboardInterrupt:
        return INTERRUPTED
    return status


def whole_parser() -> argparse.ArgumentParser:
    """Return the parser of the command line, with the commands and options of all installed plugins."""
    parser = _make_parser()
    _add_plugin_commands(parser)
    _add_plugin_options(parser.of("run"))
    return parser.whole


def _translate_aliases(arguments: list[str]) -> list[str]:
    """Translate the spellings of other tools into kubevip's: `--version`, `help COMMAND`."""
    if arguments in (["--version"], ["-V"]):
        return ["version"]
    if arguments[:1] == ["help"] and not {"--man", "-h", "--help"}.intersection(arguments):
        return [*arguments[1:], "--help"]
    return arguments


def _why_unknown(command: str, known: Collection[str]) -> str:
    """Return the error for an unknown command, with the most similar command or a hint on how to install it."""
    from kubevip._plugins.registry import extra_with, installable
    from kubevip._plugins.spelling import did_you_mean
    from kubevip.errors import how_to_install

    if command in ("start", "stop", "restart"):
        return f"there is no command {command!r}; {_how_to_control(command)}"
    extra = extra_with("command", command) or command
    if extra in installable():
        return f"the command {command!r} is not installed; {how_to_install(extra)}"
    return f"there is no command {command!r}{did_you_mean(command, known)}"


def _how_to_control(verb: str) -> str:
    """Return how to start, stop or restart the daemon in this installation."""
    if has_systemd_unit():
        return f"run `systemctl {verb} kubevip`"
    return "`kubevip run` runs the daemon until Ctrl-C or SIGTERM, and `kubevip sample unit` prints a systemd unit"


def _refuse_arguments(parser: argparse.ArgumentParser, unknown: Sequence[str]) -> NoReturn:
    """Exit with a usage error for unknown arguments, and suggest a similar option."""
    from kubevip._plugins.spelling import nearest

    known = parser._option_string_actions  # argparse has no public list of them
    near = nearest(unknown[0].partition("=")[0], known)
    meant = f', did you mean "{near}"?' if near else ""
    parser.error(f"unrecognized arguments: {' '.join(unknown)}{meant}")


def _run_command(parsed: argparse.Namespace) -> int:
    """Run the parsed subcommand; print its error, if any, and return the exit status."""
    try:
        options = options_from(vars(parsed), os.environ)
    except ValueError as error:
        return _fail(str(error), USAGE)
    except PlaceError as error:
        return _fail(str(error), error.exit_status)
    try:
        return int(parsed.carry_out(parsed, options))
    except KubevipError as error:
        return _fail(str(error), status_of(error))


def status_of(error: KubevipError) -> int:
    """Return the exit status that an error stands for."""
    if isinstance(error, ConfigError | PluginError):
        return REFUSED
    if isinstance(error, NotPermittedError):
        return NOT_PERMITTED
    return NO_DAEMON if isinstance(error, NoDaemonError) else BAD_RESULT


def _fail(message: str, status: int) -> int:
    sys.stderr.write(f"kubevip: {redact(message)}\n")
    return status


class _Parser:
    """The top-level parser (`whole`), and the parser of each subcommand."""

    def __init__(self) -> None:
        self.whole = ParserWithCategories(
            prog="kubevip",
            description="Keeps virtual IP addresses up on one of several machines, and balances connections to them.",
            allow_abbrev=False,
        )
        self.whole.add_argument("--version", action="store_true", help="the same as `kubevip version`")
        self._commands = self.whole.add_subparsers(
            dest="command", metavar="COMMAND", parser_class=argparse.ArgumentParser
        )
        self._parsers: dict[str, argparse.ArgumentParser] = {}

    @property
    def names(self) -> Collection[str]:
        """The subcommands."""
        return self._parsers.keys()

    def of(self, name: str | None) -> argparse.ArgumentParser:
        """Return the parser of a subcommand; for None, the top-level parser."""
        return self.whole if name is None else self._parsers[name]

    def add(
        self, name: str, summary: str, carry_out: CarryOut, category: str = "", *, is_built_in: bool = True
    ) -> argparse.ArgumentParser:
        """Add a subcommand; return its parser."""
        self.whole.entries += (Entry(name, summary, category, is_built_in),)
        # Abbreviations are off, because the keeper reads the same options by their full names.
        subparser = self._commands.add_parser(
            name, help=summary, description=f"{summary[:1].upper()}{summary[1:]}.", allow_abbrev=False
        )
        subparser.set_defaults(carry_out=carry_out)
        self._parsers[name] = subparser
        return subparser


def _make_parser() -> _Parser:
    """Return a parser with the core's own commands."""
    parser = _Parser()
    make = parser.add

    run = make("run", "run the daemon of this machine", commands.run)
    run.add_argument(
        "--config", metavar="FILE", help="configuration file; default: KUBEVIP_CONFIG, else /etc/kubevip/config.yaml"
    )
    add_configuration_arguments(run)
    _add_instance_arguments(run)
    run.add_argument("--log-level", metavar="LEVEL", help=", ".join(LOG_LEVELS))
    run.add_argument("--log-format", metavar="FORMAT", help=" or ".join(LOG_FORMATS))
    run.add_argument("--trace-plugins", action="store_true", help="log what each plugin registers")
    run.add_argument("--rehearse", action="store_true", help=argparse.SUPPRESS)  # the trial start before an upgrade

    plugins = make("plugins", "list what the installed plugins provide", commands.plugins)
    plugins.add_argument("--check", action="store_true", help="exit with 78 if a plugin is broken")
    plugins.add_argument("--plugins", metavar="NAMES", help="list only these plugins, separated by commas")

    status = make("status", "show who holds each address, and what is wrong", commands.status, GET_STARTED)
    status.add_argument("--json", action="store_true", help="print the status as one JSON object")
    status.add_argument("--watch", action="store_true", help="refresh the status every second, until Ctrl-C")
    status.add_argument("--local", action="store_true", help="do not ask the other members")
    exit_options = status.add_mutually_exclusive_group()
    exit_options.add_argument("--check", action="store_true", help="exit with 1 if something is wrong")
    exit_options.add_argument(
        "--ready", action="store_true", help="exit with 1 if this node cannot hold an address or vote yet"
    )

    move = make("move", "move the addresses of a group to another node", commands.move, MAINTAIN)
    move.add_argument("group", metavar="GROUP")
    move.add_argument("to", metavar="NODE")

    drain = make("drain", "move all addresses of a node to other nodes that can hold them", commands.drain, MAINTAIN)
    drain.add_argument("member", nargs="?", metavar="NODE", help="default: this node")
    duration = drain.add_mutually_exclusive_group()
    duration.add_argument("--undo", action="store_true", help="let the node hold addresses again")
    duration.add_argument("--persist", action="store_true", help="keep the node drained after a restart or a reboot")

    backend = make(
        "backend",
        "stop sending new connections to a backend, on all nodes; or enable it again",
        commands.backend,
        MAINTAIN,
    )
    backend.add_argument("action", choices=("drain", "enable"))
    backend.add_argument("name", metavar="NAME", help="ADDRESS:PORT, or an address or host name for all its ports")

    reload = make("reload", "make the daemon read its configuration again", commands.reload, CONFIGURE)
    reload.add_argument(
        "--upgrade",
        action="store_true",
        help="also upgrade to the installed version without downtime, if it differs from the running one",
    )

    cleanup = make("cleanup", "remove the addresses and firewall tables that a dead daemon left", commands.cleanup)
    cleanup.add_argument("--plugins", metavar="NAMES", help="clean up only for these plugins, separated by commas")
    for command in (status, move, drain, backend, reload, cleanup):
        _add_instance_arguments(command)

    make("version", "print the version", commands.version)
    return parser


def add_configuration_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options that decide how a configuration is read: --plugins, --node and --insecure."""
    parser.add_argument("--plugins", metavar="NAMES", help="load only these plugins, separated by commas")
    parser.add_argument("--node", metavar="NAME", help="which of the configured nodes this machine is")
    parser.add_argument(
        "--insecure", action="store_true", help="connect to other nodes without certificates or encryption"
    )


def _add_instance_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options that choose one of several daemons ("instances") on this machine."""
    parser.add_argument("--instance", metavar="NAME", help="which daemon of this machine; default: default")
    parser.add_argument(
        "--state-dir",
        metavar="DIR",
        help="the state directory; default: /var/lib/kubevip, or /var/lib/kubevip-INSTANCE",
    )


class _SetVariable(argparse.Action):
    """Puts a value into the environment, where the plugin looks for it."""

    def __call__(self, parser: object, namespace: object, values: object, option_string: str | None = None) -> None:
        os.environ[self.dest] = str(values)


def _add_plugin_options(run: argparse.ArgumentParser) -> None:
    """Add the options of all installed plugins that are not broken."""
    from kubevip._plugins.registry import PluginRegistry

    for option, variable in PluginRegistry.load().variables().items():
        try:
            run.add_argument(option, dest=variable, metavar="VALUE", action=_SetVariable, help=f"sets {variable}")
        except argparse.ArgumentError:
            sys.stderr.write(f"kubevip: a plugin's option {option!r} is left out: kubevip has one of its own\n")


def _add_plugin_commands(parser: _Parser, wanted: str = "") -> None:
    """Add the commands of the plugin that is known to have the command `wanted`, else the commands of all plugins.

    So `kubevip check --plugins NAMES` imports no plugin that it was not asked to.
    """
    from kubevip._plugins.plugin import installed
    from kubevip._plugins.registry import PluginRegistry, extra_with

    origins = installed()
    known = extra_with("command", wanted)
    registry = PluginRegistry.load(origins=[it for it in origins if it.name == known] or origins)
    for command in registry.commands().values():
        if command.name in parser.names:
            sys.stderr.write(f"kubevip: a plugin's command {command.name!r} is left out: kubevip has one of its own\n")
            continue
        carry_out = commands.of_plugin(command)
        subparser = parser.add(command.name, command.summary, carry_out, command.category, is_built_in=False)
        _add_instance_arguments(subparser)
        command.configure(subparser)
