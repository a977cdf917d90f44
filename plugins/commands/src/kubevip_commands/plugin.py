"""Registers the commands of this plugin, and the observer that records the history.

Each command imports its modules only when it runs, so that the other commands start quickly.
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

    parser.add_argument(
        "files",
        nargs="*",
        metavar="FILE",
        help="configuration file, or - for standard input; default: KUBEVIP_CONFIG, else /etc/kubevip/config.yaml",
    )
    parser.add_argument("--config", metavar="FILE", help="configuration file; the same as passing it as an argument")
    add_configuration_arguments(parser)


def _add_plan_options(parser: argparse.ArgumentParser) -> None:
    _add_files(parser)
    parser.add_argument(
        "--firewall", action="store_true", help="print only the commands that open the ports that the firewall blocks"
    )


def _preview(parsed: argparse.Namespace, client: Client) -> int:
    """Run `check` or `plan` on each file. Return 78 if any file has an error, and 0 otherwise."""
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
            if is_check or found.is_refused:
                print(render_check(found))
            elif parsed.firewall:
                print("".join(f"{command}\n" for command in plan_commands(found)), end="")
            else:
                print(render_plan(found, plan_commands(found)))
            status = os.EX_CONFIG if found.errors else status
    return status


def _add_file(parser: argparse.ArgumentParser) -> None:
    from kubevip.cli import add_configuration_arguments

    parser.add_argument(
        "config",
        nargs="?",
        metavar="FILE",
        help="configuration file; default: KUBEVIP_CONFIG, else /etc/kubevip/config.yaml",
    )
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
    parser.add_argument(
        "group", nargs="?", metavar="GROUP", help="show only this group of virtual IPs; default: all groups"
    )
    parser.add_argument(
        "--since",
        type=_parse_since,
        default=0.0,
        metavar="WHEN",
        help="show only records newer than an age (30m, 12h, 3d) or a local time ('2026-11-22 03:00')",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object per record instead of a table")
    parser.add_argument("--all", action="store_true", help="merge the records of all members")


def _parse_since(text: str) -> float:
    from kubevip_commands._history.command import parse_since

    return parse_since(text)


def _print_history(parsed: argparse.Namespace, client: Client) -> int:
    from kubevip_commands._history.command import print_all_histories, print_history

    if parsed.all:
        print_all_histories(client, parsed.group, parsed.since, as_json=parsed.json)
    else:
        print_history(client.path.parent, parsed.group, parsed.since, as_json=parsed.json)
    return 0


def _add_group(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "group", nargs="?", metavar="GROUP", help="show only this group of virtual IPs; default: all groups"
    )
    parser.add_argument(
        "--history", action="store_true", help="print each new record of the history instead of the changes of holders"
    )


def _print_events(parsed: argparse.Namespace, client: Client) -> int:
    from kubevip_commands._events import print_events
    from kubevip_commands._history.command import follow_history

    if parsed.history:
        follow_history(client.path.parent, parsed.group)
    else:
        print_events(client.path, parsed.group)
    return 0


def _add_topic(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("command_name", nargs="*", metavar="COMMAND", help="the command to describe, such as: raft add")
    parser.add_argument("--man", action="store_true", help="print the manual page; to read it, pipe it to `man -l -`")


def _print_manual(parsed: argparse.Namespace, client: Client) -> int:
    from kubevip_commands._grammar import read_grammar
    from kubevip_commands._manual import manual

    print(manual(read_grammar(), __version__))
    return 0


def _add_shell(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "shell",
        choices=("bash", "zsh", "fish"),
        help="your shell; source the output, or save it in the shell's completion directory",
    )


def _print_completion(parsed: argparse.Namespace, client: Client) -> int:
    from kubevip_commands._completion import SHELLS
    from kubevip_commands._grammar import read_grammar

    print(SHELLS[parsed.shell](read_grammar()))
    return 0


@hookimpl
def kubevip_commands() -> Iterable[Command]:
    """Register the commands of this plugin."""
    configuring = (
        ("check", "validate a configuration file, and print its problems", _add_files, _preview),
        ("plan", "show what this node would do with a configuration (dry run)", _add_plan_options, _preview),
    )
    troubleshooting = (
        ("doctor", "diagnose this node, and suggest a fix for each problem", _add_file, _doctor),
        ("history", "show recent failovers, their causes, and other events", _add_history_options, _print_history),
        ("events", "print a line of JSON whenever the holder of a group changes", _add_group, _print_events),
    )
    others = (
        ("help", "show the usage and options of a command", _add_topic, _print_manual),
        ("completion", "print a completion script for bash, zsh or fish", _add_shell, _print_completion),
    )
    for category, commands in (("configure", configuring), ("troubleshoot", troubleshooting), ("", others)):
        for name, summary, configure, run in commands:
            yield Command(name=name, category=category, summary=summary, configure=configure, run=run)


@frozen(kw_only=True)
class HistoryConfig:
    """The observer `history` records the last failovers, changes and commands in the node's state directory.

    This observer is always on, so it needs no entry in the configuration. `kubevip history` prints the records.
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
    """Register the observer that records the history."""
    yield HISTORY
