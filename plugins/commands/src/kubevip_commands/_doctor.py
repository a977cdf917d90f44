"""`kubevip doctor` diagnoses this machine, and prints each problem with its consequence and a fix.

It checks the configuration, the running daemon, the clock and the firewall. Then each configured provider (a plugin
component, such as the raft election) checks its own needs. The `Survey` is the loaded configuration, with an `Answer`
for each use of a provider. An `Outlook` is the provider's input: the virtual IPs and load balancers that it would
serve. Each result, good or bad, is a `Finding`. The report lists the problems first, each with its effects.
"""

from __future__ import annotations

import os
import textwrap
import time
from collections import defaultdict
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import anyio
from attrs import evolve

from kubevip import Finding
from kubevip.control import Client
from kubevip.errors import KubevipError, NoDaemonError
from kubevip.status import ProblemKind, date, group_by_cause, part, printable, problems_of, read_status
from kubevip_commands._firewall import advice as firewall
from kubevip_commands._preview import WIDTH, render_problems

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from kubevip import Outlook
    from kubevip.cli import Answer, Options, ResolvedInstance, Survey
    from kubevip.status import ProblemDetail

#: The timeout for the daemon's answer.
_TIMEOUT_SECONDS = 5.0
#: The timeout for each provider's examination. All providers run concurrently.
LONGEST_SECONDS = 15.0
DAY_SECONDS = 86400
_GOOD = "ok"
_BAD = "!!"
#: A node reports these problems when its firewall blocks the messages of its election.
_EFFECTS_OF_BLOCKED_ELECTION = (
    ProblemKind.NO_MAJORITY,
    ProblemKind.NO_SPARE,
    ProblemKind.MEMBER_SILENT,
    ProblemKind.MEMBER_UNREACHABLE,
    ProblemKind.VIP_UNHELD,
)


class _Entry(NamedTuple):
    """A finding about a component, and the daemon's problems that follow from it."""

    component: str
    finding: Finding
    effects: Sequence[ProblemDetail] = ()


def diagnose(survey: Survey) -> tuple[str, int]:
    """Examine this machine, and return the report and the exit status.

    The exit status is 78 if the configuration has an error, 1 if there is any other problem, and 0 otherwise.
    """
    entries = sorted(_collect(survey), key=lambda entry: entry.finding.is_good)
    lines = [f"file  {line}" for line in render_problems(survey.problems)]
    lines += [line for entry in entries for line in _render(entry)]
    problem_count = sum(not entry.finding.is_good for entry in entries) + len(survey.problems)
    if problem_count:
        lines.append(f"{problem_count} problem{'s' if problem_count > 1 else ''} found")
    else:
        lines.append("all is well")

    report = "\n".join(lines)
    if survey.errors:
        return report, os.EX_CONFIG
    return report, 1 if problem_count else 0


def _collect(survey: Survey) -> list[_Entry]:
    """Return all findings. Those about the machine come first, because they cause many of the daemon's problems."""
    answer, failure = _ask_daemon(survey.options)
    status = read_status(answer)
    problems = problems_of(status)
    entries = [_Entry("daemon", failure)] if failure else []
    unexplained = problems
    for finding, is_election_blocked in firewall.examine(survey):
        effects: list[ProblemDetail] = []
        if is_election_blocked:
            effects, unexplained = _split_effects_of_blocked_election(unexplained)
        entries.append(_Entry("firewall", finding, effects))
    entries += [_Entry("machine", finding) for finding in _clock(survey.file)]
    for component, findings in anyio.run(_examine_all, survey, answer).items():
        entries += [_Entry(component, finding) for finding in findings]
    for cause, following in group_by_cause(unexplained, status).items():
        entries.append(_Entry("daemon", _as_finding(cause), following))
    if not failure and not problems:
        entries.insert(0, _Entry("daemon", Finding(fact=f"running as node {status.node or '?'}, without problems")))
    return entries


def _split_effects_of_blocked_election(
    problems: Sequence[ProblemDetail],
) -> tuple[list[ProblemDetail], list[ProblemDetail]]:
    """Return the problems that follow from a firewall that blocks the election, and the other problems."""
    effects = [problem for problem in problems if problem.kind in _EFFECTS_OF_BLOCKED_ELECTION]
    others = [problem for problem in problems if problem.kind not in _EFFECTS_OF_BLOCKED_ELECTION]
    if any(problem.kind == ProblemKind.NO_MAJORITY for problem in effects):
        # The election takes the other members for lost, and may advise a recovery, which would cause split brain here.
        others = [problem for problem in others if problem.kind != ProblemKind.ELECTION_WARNING]
    return effects, others


def _as_finding(problem: ProblemDetail) -> Finding:
    return Finding(
        fact=problem.message,
        consequence=problem.consequence or "`kubevip status --check` fails",
        remedy=problem.remedy or "read the daemon's log (under systemd: journalctl -u kubevip)",
    )


def _render(entry: _Entry) -> Iterator[str]:
    finding = entry.finding
    yield from _wrapped(f"{_GOOD if finding.is_good else _BAD}  {entry.component}: ", finding.fact)
    if finding.consequence:
        yield from _wrapped("      so: ", finding.consequence)
    for effect in entry.effects:
        yield from _wrapped("    also: ", effect.message)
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
            consequence="certificates of the Kubernetes API, of etcd and of backends are rejected as not yet valid",
            remedy="set the clock: timedatectl set-ntp true",
        )


def _ask_daemon(options: Options) -> tuple[Mapping[str, object] | None, Finding | None]:
    """Return the daemon's status, or the finding that says why there is none."""
    try:
        answer = Client(options.state_dir, timeout_seconds=_TIMEOUT_SECONDS).request("status")
    except NoDaemonError as error:  # its message has the remedy
        return None, Finding(fact=str(error), consequence=f"instance {options.instance} of this node holds no address")
    except KubevipError as error:
        return None, Finding(fact=str(error), consequence="the daemon's state is unknown")
    return part({"status": answer}, "status"), None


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
    consequence = "its requirements were not checked"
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
