"""Describes the commands and options of `kubevip`, read off its parsers: for completions and the manual page.

argparse has no public way to list a parser's arguments; argcomplete, shtab and sphinx-argparse read the same private
attributes as this module.
"""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Any, cast

from attrs import field, frozen

from kubevip.cli import whole_parser

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

#: Words of the command line: ("kubevip", "raft", "keys").
Path = tuple[str, ...]


@frozen(kw_only=True)
class Argument:
    """An option, by all its names, or an argument without one. `value` is how its value is shown, "" for none."""

    names: tuple[str, ...] = ()
    value: str = ""
    choices: tuple[str, ...] = ()
    summary: str = ""


@frozen(kw_only=True)
class Syntax:
    """The arguments of one command; `commands` are its subcommands, each with its summary."""

    path: Path
    summary: str = ""
    arguments: tuple[Argument, ...] = ()
    commands: dict[str, str] = field(factory=dict[str, str])

    @property
    def options(self) -> tuple[Argument, ...]:
        """The arguments that have names."""
        return tuple(argument for argument in self.arguments if argument.names)


def read_grammar() -> tuple[Syntax, ...]:
    """Return the syntax of the whole command, then of each subcommand, the plugins' included."""
    return tuple(_read_syntaxes(whole_parser(), ("kubevip",)))


def _read_syntaxes(parser: argparse.ArgumentParser, path: Path) -> Iterator[Syntax]:
    """Yield the syntax of `parser`, then that of each of its subcommands."""
    arguments: list[Argument] = []
    inner: dict[str, argparse.ArgumentParser] = {}
    summaries: dict[str, str] = {}
    actions: Sequence[Any] = parser._actions  # Any: argparse describes none of this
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
