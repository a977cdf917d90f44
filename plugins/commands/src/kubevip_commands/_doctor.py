"""`kubevip doctor` diagnoses this machine, and prints each problem with its consequence and a fix.

It checks the configuration, the running daemon, the clock and the firewall. Then each configured provider (a plugin
component, such as the raft election) checks its own needs. The `Survey` is the loaded configuration, with an `Answer`
for each use of a provider. An `Outlook` is the provider's input: the virtual IPs and load balancers that it would
serve. Each result, good or bad, is a `Finding`.
"""

from __future__ import annotations

import os
import textwrap
import time
from collections import defaultdict
from pathlib import Path
from typing import TYPE_CHECKING

import anyio
from attrs import evolve

from kubevip import Finding
from kubevip.control import Client
from kubevip.errors import KubevipError, NoDaemonError
from kubevip.status import date, part, printable, problems_of, read_status
from kubevip_commands._firewall import advice as firewall
from kubevip_commands._preview import WIDTH, render_problems

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from kubevip import Outlook
    from kubevip.cli import Answer, Options, ResolvedInstance, Survey

#: The timeout for the daemon's answer.
_TIMEOUT_SECONDS = 5.0
#: The timeout for each provider's examination. All providers run concurrently.
LONGEST_SECONDS = 15.0
DAY_SECONDS = 86400
_GOOD = "ok"
_BAD = "!!"


def diagnose(survey: Survey) -> tuple[str, int]:
    """Examine this machine, and return the report and the exit status.

    The exit status is 78 if the configuration has an error, 1 if there is any other problem, and 0 otherwise.
    """
    status, daemon = _ask_daemon(survey.options)
    sections = [
        ("daemon", daemon),
        ("machine", [*_clock(survey.file)]),
        ("firewall", [*firewall.examine(survey)]),
        *anyio.run(_examine_all, survey, status).items(),
    ]
    lines = [f"file  {line}" for line in render_problems(survey.problems)]
    lines += [line for name, findings in sections for line in render(name, findings)]
    problem_count = sum(not finding.is_good for _, findings in sections for finding in findings) + len(survey.problems)
    if problem_count:
        lines.append(f"{problem_count} thing{'s' if problem_count > 1 else ''} to look after")
    else:
        lines.append("all is well")

    report = "\n".join(lines)
    if survey.errors:
        return report, os.EX_CONFIG
    return report, 1 if problem_count else 0


def render(name: str, findings: Iterable[Finding]) -> Iterator[str]:
    """Yield the report lines for the findings of one component, with the problems first."""
    for finding in sorted(findings, key=lambda it: it.is_good):
        mark = _GOOD if finding.is_good else _BAD
        yield from _wrapped(f"{mark}  {name}: ", finding.fact)
        if finding.consequence:
            yield from _wrapped("      so: ", finding.consequence)
        if finding.remedy:
            yield from _wrapped("      do: ", finding.remedy)


def _wrapped(start: str, text: str) -> list[str]:
    return textwrap.wrap(
        start + printable(text),
        WIDTH,
        subsequent_indent=" " * 10,
        break_long_words=False,
        break_on_hyphens=False,
    )


def _clock(file: str) -> Iterator[Finding]:
    """Report a clock that is earlier than the modification time of the configuration file.

    A machine without a battery for its clock starts in 1970, and then considers all certificates not yet valid.
    """
    try:
        saved = Path(file).stat().st_mtime
    except OSError:  # the configuration came from standard input or from environment variables
        return
    now = time.time()  # noqa: TID251 -- the clock itself is examined
    if now < saved - DAY_SECONDS:
        yield Finding(
            fact=f"the clock says {date(now)}, and {file} was saved later",
            consequence="certificates of the Kubernetes API, of etcd and of backends count as not valid yet",
            remedy="set the clock: timedatectl set-ntp true",
        )


def _ask_daemon(options: Options) -> tuple[Mapping[str, object] | None, Sequence[Finding]]:
    """Return the daemon's status, and its problems as findings. The status is None if the daemon does not answer."""
    try:
        status = part(
            {"status": Client(options.state_dir, timeout_seconds=_TIMEOUT_SECONDS).request("status")}, "status"
        )
    except NoDaemonError as error:
        consequence = f"instance {options.instance} of this node holds no address"
        return None, [Finding(fact=str(error), consequence=consequence, remedy="systemctl start kubevip")]
    except KubevipError as error:
        return None, [Finding(fact=str(error), consequence="the daemon's state is unknown")]
    read = read_status(status)
    found = [
        Finding(
            fact=it.message,
            consequence=it.consequence or "`kubevip status --check` fails",
            remedy=it.remedy or "read the log: journalctl -u kubevip",
        )
        for it in problems_of(read)
    ]
    return status, found or [Finding(fact=f"it runs as node {read.node or '?'}, and nothing is degraded")]


async def _examine_all(survey: Survey, status: Mapping[str, object] | None) -> dict[str, Sequence[Finding]]:
    """Let all providers examine the machine concurrently. Return their findings by name, such as "election raft".

    :param status: the status of the running daemon, or None if no daemon runs.
    """
    found: dict[str, Sequence[Finding]] = {}

    async def examine(name: str, instance: ResolvedInstance, outlook: Outlook) -> None:
        found[name] = await _examine(instance, outlook)

    by_name = defaultdict[str, list["Answer"]](list)
    for answer in survey.answers:
        by_name[f"{answer.instance.kind.value} {answer.instance.name}"].append(answer)
    async with anyio.create_task_group() as tg:
        for name, answers in by_name.items():
            found[name] = ()  # fixes the order of the report, whichever provider finishes first
            tg.start_soon(examine, name, answers[0].instance, evolve(_join_outlooks(answers), status=status))
    return found


def _join_outlooks(answers: Sequence[Answer]) -> Outlook:
    """Merge the inputs of one provider instance, so that it examines all its virtual IPs and load balancers at once."""
    vips = {vip.name: vip for it in answers for vip in it.outlook.vips}
    balancers = {balancer.name: balancer for it in answers for balancer in it.outlook.load_balancers}
    return evolve(answers[0].outlook, vips=tuple(vips.values()), load_balancers=tuple(balancers.values()))


async def _examine(instance: ResolvedInstance, outlook: Outlook) -> Sequence[Finding]:
    examine = instance.provider.examine
    consequence = "nothing is known of what it needs"
    try:
        with anyio.fail_after(LONGEST_SECONDS):
            findings: Sequence[Finding] = () if examine is None else await examine(instance.config, outlook)
            return findings
    except TimeoutError:
        return [Finding(fact=f"it gave no answer within {LONGEST_SECONDS:g} s", consequence=consequence)]
    except KubevipError as error:
        return [Finding(fact=str(error), consequence=consequence)]
    except OSError as error:
        return [Finding(fact=f"{error.filename or 'it'}: {error.strerror}", consequence=consequence)]
