"""`kubevip doctor` lists the problems of this machine and of all it reaches, each with its consequence and remedy."""

from __future__ import annotations

import textwrap
import time
from pathlib import Path
from typing import TYPE_CHECKING

import anyio

from kubevip._cli.preview import WIDTH, render_problems
from kubevip._cli.status import degraded_by_kind
from kubevip._cli.text import date, one, printable, text
from kubevip._config.examination import examine
from kubevip._contract.calls import Finding
from kubevip.control import Client
from kubevip.errors import KubevipError, NoDaemonError
from kubevip_keeper._exit_status import BAD_RESULT, REFUSED

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from kubevip._config.options import Options
    from kubevip._config.survey import Survey

_TIMEOUT_SECONDS = 5.0
DAY_SECONDS = 86400
_GOOD, _BAD = "ok", "!!"

#: Consequence and remedy of what the daemon itself reports, by the kinds of `degraded_by_kind`.
_ADVICE = {
    "file": ("the daemon goes on with the last good configuration, and no edit takes effect", "correct the file"),
    "election": (
        "clients depend on the other nodes, which may wait as well",
        "bring back what it waits for; `kubevip plan` lists the ports",
    ),
    "member": ("the group cannot count on this member", "run `kubevip doctor` there, and compare the files"),
    "other": ("`kubevip status --check` fails", "mend the other findings first; then read: journalctl -u kubevip"),
    "backend": ("its clients go to the other backends, if one is up", "start it, or take it out of the load balancer"),
}


def diagnose(surveyed: Survey, options: Options) -> tuple[str, int]:
    """Examine this machine; return the text, and the exit status: 0, 1 when something is wrong, 78 for a bad file."""
    status, daemon = _ask_daemon(options)
    parts = [
        ("daemon", daemon),
        ("machine", _clock(surveyed.file)),
        *((it.name, it.findings) for it in anyio.run(examine, surveyed, status)),
    ]
    lines = [f"file  {line}" for line in render_problems(surveyed.problems)]
    lines += [line for name, findings in parts for line in render(name, findings)]
    bad = sum(not finding.is_good for _, findings in parts for finding in findings) + len(surveyed.problems)
    lines.append(f"{bad} thing{'s' if bad > 1 else ''} to look after" if bad else "all is well")
    return "\n".join(lines), REFUSED if surveyed.errors else BAD_RESULT if bad else 0


def render(name: str, findings: Iterable[Finding]) -> Iterator[str]:
    """Yield the lines of some findings: those that are good after the others."""
    for finding in sorted(findings, key=lambda it: it.is_good):
        mark = _GOOD if finding.is_good else _BAD
        yield from _wrapped(f"{mark}  {name}: ", finding.fact)
        if finding.consequence:
            yield from _wrapped("      so: ", finding.consequence)
        if finding.remedy:
            yield from _wrapped("      do: ", finding.remedy)


def _wrapped(start: str, said: str) -> list[str]:
    return textwrap.wrap(
        start + printable(said),
        WIDTH,
        subsequent_indent=" " * 10,
        break_long_words=False,
        break_on_hyphens=False,
    )


def _clock(file: str) -> Iterator[Finding]:
    """Compare the clock with the file, which nobody saved in the future: a board without a battery begins in 1970."""
    try:
        saved = Path(file).stat().st_mtime
    except OSError:  # standard input, or the environment
        return
    now = time.time()  # noqa: TID251 -- it is what is examined
    if now < saved - DAY_SECONDS:
        yield Finding(
            fact=f"the clock says {date(now)}, and {file} was saved later",
            consequence="certificates of the Kubernetes API, of etcd and of backends count as not valid yet",
            remedy="set the clock: timedatectl set-ntp true",
        )


def _ask_daemon(options: Options) -> tuple[Mapping[str, object] | None, Sequence[Finding]]:
    """Return the status of the daemon, None if it gives none; and what is wrong with it."""
    try:
        status = one(
            {"status": Client(options.state_dir, timeout_seconds=_TIMEOUT_SECONDS).request("status")}, "status"
        )
    except NoDaemonError as error:
        consequence = f"instance {options.instance} of this node holds no address"
        return None, [Finding(fact=str(error), consequence=consequence, remedy="systemctl start kubevip")]
    except KubevipError as error:
        return None, [Finding(fact=str(error), consequence="the daemon's state is unknown")]
    found = [
        Finding(fact=problem, consequence=_ADVICE[kind][0], remedy=_ADVICE[kind][1])
        for kind, problems in degraded_by_kind(status).items()
        for problem in problems
    ]
    return status, found or [Finding(fact=f"it runs as node {text(status, 'node', '?')}, and nothing is degraded")]
