"""Predicts, for `kubevip check`, why a user's command will be rejected or will fail, and suggests the fix.

The usual cause is that commands run without privileges, in the sandbox of kubevip's systemd unit. No command is run
here. A command's "words" are its program and arguments, and the `Outlook` says which daemon is being checked.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from kubevip import Description, Place, Problem, Severity
from kubevip.status import list_some
from kubevip_netfilter.unit import find_daemon_uid, find_unit
from kubevip_observing.commands.needs import REMEDY, find_obstacles
from kubevip_observing.commands.programs import CommandError, UnsafeProgramError, find_program
from kubevip_observing.commands.running import is_under_systemd

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from kubevip import Outlook


class CommandsConfig(Protocol):
    """A section of the configuration that has commands."""

    @property
    def commands(self) -> Mapping[str, Sequence[str]]:
        """The commands that are set, by their keys."""
        ...

    @property
    def environment(self) -> Mapping[str, str]:
        """The variables that the user has set for the commands."""
        ...

    @property
    def privileged(self) -> bool:
        """Whether the commands run with privileges."""
        ...


def describe(config: CommandsConfig, outlook: Outlook) -> Description:
    """List the programs, and predict which will fail. Arguments are omitted, because they may be secret."""
    problems = [
        Problem(place=Place(file="", path=(key,)), message=message, severity=severity)
        for key, words in config.commands.items()
        for severity, message in _find_problems(words, config, outlook)
    ]
    lines = (
        f"{key} {program}{' ... (arguments are not shown: they may be secret)' if arguments else ''}"
        for key, (program, *arguments) in config.commands.items()
    )
    return Description(lines=tuple(lines), problems=tuple(problems))


def _find_problems(words: Sequence[str], config: CommandsConfig, outlook: Outlook) -> Iterator[tuple[Severity, str]]:
    """Yield an error for an unsafe program, and warnings for a missing program or missing privileges."""
    uid = None if outlook.asker == "daemon" else find_daemon_uid(outlook.instance)
    try:
        find_program(words, config.environment, uid)
    except UnsafeProgramError as error:
        yield Severity.ERROR, str(error)
    except CommandError as error:
        if not (config.privileged and is_under_systemd()):  # it may exist outside the sandbox, where it will run
            yield Severity.WARNING, str(error)
    unit = find_unit(outlook.instance, outlook.state_dir)
    if config.privileged:
        if unit is not None and unit.user != "root":
            yield Severity.WARNING, f"the unit has User={unit.user}, so `privileged` cannot make {words[0]} root"
        return

    obstacles = list(dict.fromkeys(find_obstacles(words, config.environment, unit)))
    if obstacles:
        lines = dict.fromkeys(line for it in obstacles for line in it.lines)  # settings to add to the unit file
        alternative = f", or {' and '.join(lines)} to the unit" if all(it.lines for it in obstacles) else ""
        where = "under kubevip's unit" if lines else "without privileges"
        yield (
            Severity.WARNING,
            f"{words[0]} runs {where}, and {list_some([it.reason for it in obstacles])}: {REMEDY}{alternative}",
        )
