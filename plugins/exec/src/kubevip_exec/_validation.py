"""Predicts, for `kubevip check`, why a user's command will be rejected or will fail, and suggests the fix.

The usual cause is that commands run without privileges, in the sandbox of kubevip's systemd unit. No command is run
here. A command's "words" are its program and arguments, and the `Outlook` says which daemon is being checked.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import Severity
from kubevip.status import list_some
from kubevip_exec._commands import is_under_systemd
from kubevip_exec._needs import REMEDY, find_obstacles
from kubevip_exec._programs import CommandError, UnsafeProgramError, find_program
from kubevip_netfilter.unit import find_unit

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip import Outlook
    from kubevip_exec._config import AnnouncerConfig, CheckConfig, HookConfig


def find_problems(
    words: Sequence[str], config: CheckConfig | HookConfig | AnnouncerConfig, outlook: Outlook
) -> Iterator[tuple[Severity, str]]:
    """Yield an error for an unsafe program, and warnings for a missing program or missing privileges."""
    try:
        find_program(words, config.environment)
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
