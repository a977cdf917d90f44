"""Extracts the commands and options of `kubevip` from its argparse parsers, for shell completion and the manual page.

argparse has no public API that lists a parser's arguments. This module therefore reads the same private attributes as
argcomplete, shtab and sphinx-argparse.
"""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Any, cast

from attrs import field, frozen

from kubevip.cli import whole_parser

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

#: The words that name a command, such as ("kubevip", "raft", "keys").
Path = tuple[str, ...]


@frozen(kw_only=True)
class Argument:
    """An option or a positional argument of a command.

    `names` has all spellings of an option, and is empty for a positional argument. `value` is the placeholder for the
    value in the help text, or "" if the option takes no value.
    """

    names: tuple[str, ...] = ()
    value: str = ""
    choices: tuple[str, ...] = ()
    summary: str = ""


@frozen(kw_only=True)
class Syntax:
    """The syntax of one command. `commands` maps the name of each subcommand to its summary."""

    path: Path
    summary: str = ""
    arguments: tuple[Argument, ...] = ()
    commands: dict[str, str] = field(factory=dict[str, str])

    @property
    def options(self) -> tuple[Argument, ...]:
        """The options of the command, without its positional arguments."""
        return tuple(argument for argument in self.arguments if argument.names)


def read_grammar() -> tuple[Syntax, ...]:
    """Return the syntax of `kubevip` itself, followed by the syntax of every subcommand, including those of plugins."""
    return tuple(_read_syntaxes(whole_parser(), ("kubevip",)))


def _read_syntaxes(parser: argparse.ArgumentParser, path: Path) -> Iterator[Syntax]:
    """Yield the syntax of `parser`, and then of its subcommands, recursively."""
    arguments: list[Argument] = []
    inner: dict[str, argparse.ArgumentParser] = {}
    summaries: dict[str, str] = {}
    actions: Sequence[Any] = parser._actions  # Any: these private classes of argparse are undocumented
    for action in actions:
        if isinstance(action, argparse._SubParsersAction):
            nested = cast("Any", action)
            inner |= nested.choices
            summaries |= {str(it.dest): str(it.help or "") for it in nested._choices_actions}
        elif action.help != argparse.SUPPRESS:
            arguments.append(_argument(action))
    yield Syntax(path=path, summary=parser.description or "", arguments=tuple(arguments), commands=summaries)
    for name, each in inner.items():
        yield from _read_syntaxes(each, (*path, name))


def _argument(action: Any) -> Argument:
    choices = tuple(map(str, action.choices or ()))
    value = "" if action.nargs == 0 else str(action.metavar or "|".join(choices) or action.dest.upper())
    return Argument(
        names=tuple(action.option_strings),
        value=value,
        choices=choices,
        summary=str(action.help or "").replace("%%", "%"),
    )
