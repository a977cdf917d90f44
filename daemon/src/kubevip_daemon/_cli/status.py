"""Prints `kubevip status`: asks the running daemon for its status, and renders the answer as text.

The text begins with a verdict and the problems. The tables of virtual IPs and load balancers follow, and the elections
come last.
"""

from __future__ import annotations

import json
import sys
import time
from typing import TYPE_CHECKING

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip.status import ProblemKind, Status, list_unready_reasons, part, printable, problems_of, read_status
from kubevip.status._problems import DIGEST_LENGTH
from kubevip.status._words import NOT_EXCLUSIVE, clock, span
from kubevip_daemon._cli.cluster_problems import list_causes, list_problems
from kubevip_daemon._cli.cluster_status import Others, ask_others, merge
from kubevip_daemon._cli.tables import write_election_tables, write_service_tables
from kubevip_keeper._exit_status import BAD_RESULT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from pathlib import Path

    from kubevip.status import VipRow
    from kubevip_daemon._cli.cluster_problems import Cause

    _StatusOrJson = Status | Mapping[str, object]

WATCH_SECONDS = 1.0
CLEAR = "\x1b[H\x1b[2J\x1b[3J"  # to the top, then all of the screen and what was scrolled away (xterm)
_TIMEOUT_SECONDS = 5.0
_NO_OTHERS = Others()

#: Without `--check`, the text has at most this many problems, and this many effects of each.
MAX_PROBLEMS = 30
MAX_EFFECTS = 10


def show(
    state_dir: Path, *, as_json: bool = False, check: bool = False, ready: bool = False, local: bool = False
) -> int:
    """Ask the daemon of `state_dir` for its status and print it; return the exit status.

    The exit status is 1 if `check` is set and a node has a problem, or if `ready` is set and this node cannot take
    part in its elections. Otherwise it is 0. With `as_json`, the problems go to stderr. With `local` or `ready`, the
    other members are not asked.

    :raises KubevipError: as `Client.request`.
    """
    answer = part({"answer": Client(state_dir, timeout_seconds=_TIMEOUT_SECONDS).request("status")}, "answer")
    answers: Mapping[str, object] = {}
    if not (local or ready) and "is_drained" in answer:  # a daemon without that key cannot ask other members either
        answers = ask_others(Client(state_dir, timeout_seconds=2 * _TIMEOUT_SECONDS))
    status = read_status(answer)
    others = Others.from_json(answers)
    problems = [*degraded(status), *list_problems(status, others)]
    if as_json:
        sys.stdout.write(json.dumps({**answer, "others": answers} if answers else answer, indent=2) + "\n")
    else:
        sys.stdout.write(render(status, check=check, others=others) + "\n")
    missing = list_unready_reasons(status) if ready else []
    if missing:
        sys.stderr.writelines(f"kubevip: not ready: {reason}\n" for reason in missing)
        return BAD_RESULT
    if not (check and problems):
        return 0
    if as_json:
        for problem in problems:
            sys.stderr.write(f"kubevip: degraded: {problem}\n")
    return BAD_RESULT


def watch(show_once: Callable[[], object]) -> int:
    """Show the status once a second until interrupted; a terminal is cleared each time."""
    while True:
        if sys.stdout.isatty():
            sys.stdout.write(CLEAR)
        try:
            show_once()
        except KubevipError as error:
            sys.stderr.write(f"kubevip: {error}\n")
        sys.stdout.flush()
        time.sleep(WATCH_SECONDS)  # noqa: TID251 -- there is no event loop here


def render(status: _StatusOrJson, *, check: bool = False, others: Others = _NO_OTHERS) -> str:
    """Return the whole text, without a line feed at its end.

    :param check: print all problems, however many there are.
    """
    status = read_status(status)
    merged = merge(status, others)
    causes = list_causes(status, others)
    paragraphs = [
        [_write_verdict(status, merged.vips, others, len(causes)), *_write_problems(causes, is_whole=check)],
        *write_service_tables(merged),
        [_describe_node(status), *_write_notes(merged)],
        *write_election_tables(merged),
    ]
    return "\n\n".join("\n".join(map(printable, lines)) for lines in paragraphs if lines)


def degraded(status: _StatusOrJson) -> list[str]:
    """Return one line for each problem; empty when nothing is wrong. A source that is still reading is no problem."""
    return [it.message for it in problems_of(status) if it.kind != ProblemKind.SOURCE_UNREAD]


def _write_verdict(status: Status, vips: Sequence[VipRow], others: Others, problems: int) -> str:
    """Return the first line."""
    is_alone = not others.statuses
    if problems:
        verdict = f"{problems:,} problem{'s' if problems > 1 else ''}"
    else:
        verdict = "No problem" if is_alone else "All is well"
    if is_alone:
        verdict += f" on {status.node or '?'} (this node only)"
    counts: list[str] = []
    shared = {it.name for it in status.groups if it.has_many_holders}  # a node does not know their other holders
    if held := [bool(it.holder) for it in vips if it.group not in shared]:
        counts.append(f"{sum(held):,} of {len(held):,} virtual IPs held")
    if heard := _find_reachable(status, others).values():
        counts.append(f"{sum(heard):,} of {len(heard):,} members reachable")
    return f"{verdict}: {', '.join(counts)}" if counts else verdict


def _find_reachable(status: Status, others: Others) -> dict[str, bool]:
    """Return whether each known member is reachable. An election that does not list this node lists servers instead."""
    if others.statuses or others.errors:
        return dict.fromkeys([status.node, *others.statuses], True) | dict.fromkeys(others.errors, False)
    elections = (it for it in status.elections if any(member.name == status.node for member in it.members))
    return {member.name: member.is_heard for election in elections for member in election.members}


def _write_problems(causes: Sequence[Cause], *, is_whole: bool) -> Iterator[str]:
    for problem, effects in causes if is_whole else causes[:MAX_PROBLEMS]:
        yield f"degraded: {problem.message}"
        if problem.consequence:
            yield f"      so: {problem.consequence}"
        for effect in effects if is_whole else effects[:MAX_EFFECTS]:
            yield f"    also: {effect}"
        if not is_whole and len(effects) > MAX_EFFECTS:
            yield f"    also: {len(effects) - MAX_EFFECTS:,} more; `kubevip status --check` lists them"
        if problem.remedy:
            yield f"      do: {problem.remedy}"
    if not is_whole and len(causes) > MAX_PROBLEMS:
        yield f"and {len(causes) - MAX_PROBLEMS:,} more; `kubevip status --check` lists them"


def _write_notes(status: Status) -> Iterator[str]:
    for problem in problems_of(Status(services=status.services, agents=status.agents)):
        if problem.kind == ProblemKind.SOURCE_UNREAD:  # the verdict does not cover its addresses yet
            yield f"note: {problem.message}"
    for election in status.elections:
        if not election.is_exclusive:
            yield f"note: election {election.name} is {NOT_EXCLUSIVE}"
        for note in election.notes:
            yield f"note: election {election.name}: {note}"


def _describe_node(status: Status) -> str:
    """Return a line about the node that has answered: name, version, uptime, configuration, and the fence."""
    config = status.config
    digest = (config.text_digest or config.digest)[:DIGEST_LENGTH] or "-"
    parts = [status.node or "?", f"kubevip {status.version or '?'}", f"up {span(status.up_seconds)}"]
    since = f" since {clock(config.since, status.time)}" if config.since is not None else ""
    label = "file" if config.text_digest else "config"  # the column CONFIG always shows `config.digest`
    parts.append(f"{label} {digest}{since}")
    if status.fence:
        parts.append("unfenced" if status.unfenced else f"fence {status.fence}")
    return "  ".join(parts)
