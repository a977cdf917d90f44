"""Offers `check`, `plan`, `doctor`, `history`, `events`, `help` and `completion`, and the observer "history".

Each imports its modules when it runs.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip import Command, Provider, __version__, hookimpl
from kubevip.errors import ConfigError

if TYPE_CHECKING:
    import argparse
    from collections.abc import Iterable
    from contextlib import AbstractAsyncContextManager

    from kubevip import Host, ObserverProvider
    from kubevip.abc import Observer
    from kubevip.control import Client


def _add_files(parser: argparse.ArgumentParser) -> None:
    from kubevip.cli import add_configuration_arguments

    parser.add_argument("files", nargs="*", metavar="FILE", help="- is standard input; default: as for run")
    parser.add_argument("--config", metavar="FILE", help="one more file, named as for run")
    add_configuration_arguments(parser)


def _preview(parsed: argparse.Namespace, client: Client) -> int:
    """Print the problems of each file, or its plan; return the worst exit status."""
    from kubevip.cli import options_from, survey
    from kubevip_commands._firewall.advice import plan_commands
    from kubevip_commands._preview import render_check, render_plan, render_refusal
    from kubevip_commands._sandbox import add_sandbox_warnings

    options = options_from(vars(parsed), os.environ)
    is_check = parsed.command == "check"
    status = 0
    named = [options._replace(config=Path(file), is_config_named=True) for file in parsed.files]
    if parsed.config is not None or not named:
        named.append(options)
    for each in named:
        try:
            found = add_sandbox_warnings(survey(each, is_about_file=is_check))
        except ConfigError as error:
            print(render_refusal(error.problems))
            status = os.EX_CONFIG
        else:
            print(render_check(found) if is_check or found.is_refused else render_plan(found, plan_commands(found)))
            status = os.EX_CONFIG if found.errors else status
    return status


def _add_file(parser: argparse.ArgumentParser) -> None:
    from kubevip.cli import add_configuration_arguments

    parser.add_argument("config", nargs="?", metavar="FILE", help="default: as for run")
    add_configuration_arguments(parser)


def _doctor(parsed: argparse.Namespace, client: Client) -> int:
    from kubevip.cli import options_from, survey
    from kubevip_commands._doctor import diagnose
    from kubevip_commands._sandbox import add_sandbox_warnings

    found = add_sandbox_warnings(survey(options_from(vars(parsed), os.environ)))
    report, status = diagnose(found)
    print(report)
    return status


def _add_history_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("group", nargs="?", metavar="GROUP", help="default: all groups")
    parser.add_argument(
        "--since", type=_parse_since, default=0.0, metavar="WHEN", help="an age (12h, 3d) or a time (2026-11-22 03:00)"
    )
    parser.add_argument("--json", action="store_true", help="as one JSON object on each line")


def _parse_since(text: str) -> float:
    from kubevip_commands._history.command import parse_since

    return parse_since(text)


def _print_history(parsed: argparse.Namespace, client: Client) -> int:
    from kubevip_commands._history.command import print_history

    print_history(client.path.parent, parsed.group, parsed.since, as_json=parsed.json)
    return 0


def _add_group(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("group", nargs="?", metavar="GROUP", help="default: all groups")
    parser.add_argument("--history", action="store_true", help="print each new record of the history instead")


def _print_events(parsed: argparse.Namespace, client: Client) -> int:
    from kubevip_commands._events import print_events
    from kubevip_commands._history.command import follow_history

    if parsed.history:
        follow_history(client.path.parent, parsed.group)
    else:
        print_events(client.path, parsed.group)
    return 0


def _add_topic(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("command_name", nargs="*", metavar="COMMAND")
    parser.add_argument("--man", action="store_true", help="print the manual page, for `man -l -`")


def _print_manual(parsed: argparse.Namespace, client: Client) -> int:
    from kubevip_commands._grammar import read_grammar
    from kubevip_commands._manual import manual

    print(manual(read_grammar(), __version__))
    return 0


def _add_shell(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("shell", choices=("bash", "zsh", "fish"), help="source its output, or save it")


def _print_completion(parsed: argparse.Namespace, client: Client) -> int:
    from kubevip_commands._completion import SHELLS
    from kubevip_commands._grammar import read_grammar

    print(SHELLS[parsed.shell](read_grammar()))
    return 0


@hookimpl
def kubevip_commands() -> Iterable[Command]:
    """Yield the commands."""
    for name, summary, configure, run in (
        ("check", "print every problem of a configuration file", _add_files, _preview),
        ("plan", "print what this machine would do with a configuration file; changes nothing", _add_files, _preview),
        ("doctor", "examine this machine: what is wrong, what follows from it, and what to do", _add_file, _doctor),
        ("history", "print the last failovers, changes and commands", _add_history_options, _print_history),
        ("events", "print each change of a group's holder, as one line of JSON", _add_group, _print_events),
        ("help", "show what a command takes", _add_topic, _print_manual),
        ("completion", "print what lets a shell complete commands and options", _add_shell, _print_completion),
    ):
        yield Command(name=name, summary=summary, configure=configure, run=run)


@frozen(kw_only=True)
class HistoryConfig:
    """The observer `history` records the last failovers, changes and commands in the node's state directory.

    It is always on, so it needs no entry in the configuration. `kubevip history` prints the records.
    """


def _open_history(config: HistoryConfig, host: Host) -> AbstractAsyncContextManager[Observer]:
    from kubevip_commands._history.observer import open_history

    return open_history(host)


HISTORY = Provider(
    name="history",
    summary="Keep the last failovers, changes and commands in the state directory; always on",
    config=HistoryConfig,
    open=_open_history,
    is_on_by_default=True,
    claims=lambda config: "the history file",
)


@hookimpl
def kubevip_observers() -> Iterable[ObserverProvider]:
    """Provide the observer."""
    yield HISTORY
