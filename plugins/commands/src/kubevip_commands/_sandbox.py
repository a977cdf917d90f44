"""Warns of configured files that the daemon cannot use under its systemd unit.

`kubevip check` runs outside the unit's sandbox, so a file that it can open may still be hidden from the daemon.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import evolve

from kubevip import Problem, Severity
from kubevip_netfilter.unit import find_unit

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from kubevip.cli import ConfiguredFile, Survey
    from kubevip_netfilter.unit import Unit


def add_sandbox_warnings(survey: Survey) -> Survey:
    """Return `survey` with an additional warning for each file that the systemd unit prevents the daemon from using."""
    unit = find_unit(survey.options.instance, survey.options.state_dir)
    if unit is None:
        return survey
    return evolve(survey, problems=(*survey.problems, *find_unusable_files(survey.list_files(), unit)))


def find_unusable_files(files: Iterable[ConfiguredFile], unit: Unit) -> Iterator[Problem]:
    """Yield a warning for each path that the daemon cannot use under `unit`.

    If several configuration keys name the same path, the warning points to the first key.
    """
    seen = set[tuple[object, bool]]()
    for file in files:
        if (file.path, file.is_output) in seen:
            continue
        seen.add((file.path, file.is_output))
        if file.is_output:
            obstacle = unit.refuses_writing(file.path)
            remedy = "use a file in /var/log/kubevip or in the state directory"
        else:
            obstacle = unit.refuses_reading(file.path, with_capabilities=True)
            remedy = f"use a file in /etc/kubevip that belongs to {unit.user}"
        if obstacle is None:
            continue
        if obstacle.lines:
            remedy += f", or add {' and '.join(obstacle.lines)} to the unit (systemctl edit kubevip)"
        message = f"kubevip cannot use this file under its systemd unit, where {obstacle.reason}: {remedy}"
        yield Problem(place=file.place, message=message, severity=Severity.WARNING)
