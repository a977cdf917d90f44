"""Carries out each subcommand, from the parsed arguments and the options; returns the exit status."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from kubevip_keeper._exit_status import REFUSED

if TYPE_CHECKING:
    import argparse

    from kubevip._config.options import Options
    from kubevip._config.survey import Survey
    from kubevip._plugins.registry import PluginRegistry
    from kubevip.abc import Command

    CarryOut = Callable[[argparse.Namespace, Options], int]


def run(parsed: argparse.Namespace, options: Options) -> int:
    """Run the control process until it is asked to stop."""
    import os

    from kubevip._contract.places import Place, Problem
    from kubevip._daemon.log import configure_logging
    from kubevip._daemon.node import rehearse
    from kubevip._daemon.node import run as run_node
    from kubevip.errors import ConfigError

    if str(options.config) == "-":
        raise ConfigError(
            [Problem(place=Place(file="--config"), message="expected a file; only check and plan read -")]
        )
    if parsed.rehearse:
        return rehearse(options)
    configure_logging(options.log_level, options.log_format, os.environ)
    return run_node(options)


def check(parsed: argparse.Namespace, options: Options) -> int:
    """Print every problem of configuration files."""
    from kubevip._cli.preview import render_check

    return _survey_each(parsed, options, render_check, is_about_file=True)


def plan(parsed: argparse.Namespace, options: Options) -> int:
    """Print what this machine would do with configuration files."""
    from kubevip._cli.preview import render_check, render_plan

    def render(found: Survey) -> str:
        return render_check(found) if found.is_refused else render_plan(found)

    return _survey_each(parsed, options, render, is_about_file=False)


def _survey_each(
    parsed: argparse.Namespace, options: Options, render: Callable[[Survey], str], *, is_about_file: bool
) -> int:
    """Print what comes of each file, and return the worst exit status."""
    from pathlib import Path

    from kubevip._cli.preview import render_refusal
    from kubevip._config.survey import survey
    from kubevip.errors import ConfigError

    named = [options._replace(config=Path(file), is_config_named=True) for file in parsed.files]
    if parsed.config is not None or not named:
        named.append(options)
    status = 0
    for each in named:
        try:
            found = survey(each, _registry(each), is_about_file=is_about_file)
        except ConfigError as error:
            print(render_refusal(error.problems))
            status = REFUSED
        else:
            print(render(found))
            status = REFUSED if found.errors else status
    return status


def doctor(parsed: argparse.Namespace, options: Options) -> int:
    """Print what is wrong on this machine and with what it needs to reach."""
    from kubevip._cli.doctor import diagnose
    from kubevip._config.survey import survey

    said, status = diagnose(survey(options, _registry(options)), options)
    print(said)
    return status


def plugins(parsed: argparse.Namespace, options: Options) -> int:
    """List what the installed plugins provide."""
    from kubevip._cli.plugin_table import render_plugins
    from kubevip._plugins.registry import PluginRegistry

    registry = PluginRegistry.load(options.plugins)
    print(render_plugins(registry))
    return REFUSED if parsed.check and registry.broken else 0


def status(parsed: argparse.Namespace, options: Options) -> int:
    """Print what the daemon is doing."""
    from kubevip._cli.status import show, watch

    def show_status() -> int:
        return show(options.state_dir, as_json=parsed.json, check=parsed.check, ready=parsed.ready)

    return watch(show_status) if parsed.watch else show_status()


def move(parsed: argparse.Namespace, options: Options) -> int:
    """Have another node hold a group."""
    return _ask(options, "move", group=parsed.group, to=parsed.to)


def drain(parsed: argparse.Namespace, options: Options) -> int:
    """Make this node hold nothing, or take part again."""
    return _ask(options, "drain", undo=parsed.undo)


def backend(parsed: argparse.Namespace, options: Options) -> int:
    """Drain a backend, or enable it again."""
    return _ask(options, "backend", name=parsed.name, drain=parsed.action == "drain")


def reload(parsed: argparse.Namespace, options: Options) -> int:
    """Have the daemon read its configuration again, and perhaps become the version that is installed now."""
    if parsed.upgrade:
        from kubevip._cli.upgrade import upgrade

        return upgrade(options)
    return _ask(options, "reload", wait=True)


def cleanup(parsed: argparse.Namespace, options: Options) -> int:
    """Remove what an instance left behind that no longer runs."""
    from kubevip._cli.cleanup import cleanup as clean_up
    from kubevip._plugins.registry import PluginRegistry

    removed = clean_up(options, PluginRegistry.load(options.plugins))
    for thing in removed:
        print(f"removed {thing}")
    if not removed:
        print(f"instance {options.instance} left nothing behind")
    return 0


def version(parsed: argparse.Namespace, options: Options) -> int:
    """Print the version."""
    from kubevip._version import __version__

    print(f"kubevip {__version__}")
    return 0


def manual(whole: argparse.ArgumentParser) -> int:
    """Print the manual page of everything that `whole` knows."""
    from kubevip._cli.grammar import syntaxes
    from kubevip._cli.manual import manual as write
    from kubevip._version import __version__

    print(write(tuple(syntaxes(whole, ("kubevip",))), __version__))
    return 0


def completion(whole: argparse.ArgumentParser, shell: str) -> int:
    """Print the script that completes everything that `whole` knows."""
    from kubevip._cli.completion import SHELLS
    from kubevip._cli.grammar import syntaxes

    print(SHELLS[shell](tuple(syntaxes(whole, ("kubevip",)))))
    return 0


def of_plugin(command: Command) -> CarryOut:
    """Return what carries out a plugin's command."""

    def carry_out(parsed: argparse.Namespace, options: Options) -> int:
        from kubevip.control import Client

        return command.run(parsed, Client(options.state_dir))

    return carry_out


def _registry(options: Options) -> PluginRegistry:
    from kubevip._config.loading import load_plugins

    return load_plugins(options)


def _ask(options: Options, verb: str, **args: object) -> int:
    from kubevip.control import Client

    print(Client(options.state_dir).request(verb, args))
    return 0
