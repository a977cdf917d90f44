"""Renders the text of `kubevip status` from the JSON status (`_daemon/status.py` has its form) and nothing else.

Keys that are missing, as from a daemon of another version, are shown as unknown.
"""

from __future__ import annotations

import json
import sys
import time
from typing import TYPE_CHECKING

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip.status import date, items, number, part, printable, problems_of, rows, text
from kubevip.status._problems import DIGEST_LENGTH, describe_down_backends, find_groups_with_many_holders
from kubevip.status._words import NOT_EXCLUSIVE, aligned, clock, millis, span
from kubevip_keeper._exit_status import BAD_RESULT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from pathlib import Path

WATCH_SECONDS = 1.0
CLEAR = "\x1b[H\x1b[2J\x1b[3J"  # to the top, then all of the screen and what was scrolled away (xterm)
_TIMEOUT_SECONDS = 5.0

#: Problems that stand above the tables, and problems that a table shows.
_ABOVE = ("config-refused", "no-majority", "election-waits")
_IN_TABLES = ("member-silent", "member-unreachable", "member-differs", "backend-down")


def show(state_dir: Path, *, as_json: bool = False, check: bool = False, ready: bool = False) -> int:
    """Ask the daemon of `state_dir` for its status and print it; return the exit status.

    1 with `check` when something is degraded (the problems go to stderr with `as_json`, and into the text without), and
    with `ready` when the node itself does not take part; else 0.

    :raises KubevipError: as `Client.request`.
    """
    status = part({"status": Client(state_dir, timeout_seconds=_TIMEOUT_SECONDS).request("status")}, "status")
    problems = degraded(status)
    sys.stdout.write((json.dumps(status, indent=2) if as_json else render(status, check=check)) + "\n")
    if ready and (missing := unready(status)):
        sys.stderr.writelines(f"kubevip: not ready: {reason}\n" for reason in missing)
        return BAD_RESULT
    if not (check and problems):
        return 0
    for problem in problems if as_json else ():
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


def render(status: Mapping[str, object], *, check: bool = False) -> str:
    """Return the whole text, without a line feed at its end.

    :param check: add a line of its own for each problem that only a table shows.
    """
    problems = problems_of(status)
    lines = [_heading(status), *(it.message for it in problems if it.kind in _ABOVE)]
    for table in (make(status) for make in (_elections, _members, _peers, _vips, _listeners, _agents)):
        if len(table) > 1:  # more than the column names
            lines += aligned(table)
    weak = [text(it, "name", "?") for it in rows(status, "elections") if it.get("is_exclusive") is False]
    lines += [f"note: election {name} is {NOT_EXCLUSIVE}" for name in weak]
    shown = (*_ABOVE, "source-unread", *(() if check else _IN_TABLES))
    lines += [f"degraded: {it.message}" for it in problems if it.kind not in shown]
    return "\n".join(map(printable, lines))


def degraded(status: Mapping[str, object]) -> list[str]:
    """Return one line for each problem; empty when all is well. A source that is still reading is no problem."""
    return [it.message for it in problems_of(status) if it.kind != "source-unread"]


def unready(status: Mapping[str, object]) -> list[str]:
    """Return one line for each reason why the node does not take part."""
    return [it.message for it in problems_of(status) if it.is_unready]


def _heading(status: Mapping[str, object]) -> str:
    config = part(status, "config")
    parts = [text(status, "node", "?"), f"kubevip {text(status, 'version', '?')}"]
    parts.append(f"up {span(number(status, 'up_seconds'))}")
    since = number(config, "since")
    now = number(status, "time")
    digest = (text(config, "text_digest") or text(config, "digest"))[:DIGEST_LENGTH] or "-"
    parts.append(f"config {digest}" + (f" since {clock(since, now)}" if since is not None else ""))
    if fence := text(status, "fence"):
        parts.append("unfenced" if status.get("unfenced") else f"fence {fence}")
    return "  ".join(parts)


def _elections(status: Mapping[str, object]) -> list[list[str]]:
    table = [["ELECTION", "LEADER", "TERM", "QUORUM", "LEASE LEFT"]]
    for it in rows(status, "elections"):
        left = number(it, "lease_seconds_left")
        table.append(
            [
                text(it, "name", "?"),
                text(it, "leader", "-"),
                text(it, "term", "-"),
                text(it, "quorum", "-"),
                "-" if left is None else f"{max(left, 0):.1f} s",
            ]
        )
    return table


def _members(status: Mapping[str, object]) -> list[list[str]]:
    table = [["MEMBER", "ADDRESS", "STATE", "HEARD", "RTT", "VERSION", "CONFIG"]]
    own = text(part(status, "config"), "digest")[:DIGEST_LENGTH]
    for election in rows(status, "elections"):
        for it in rows(election, "members"):
            config = text(it, "config")[:DIGEST_LENGTH]
            differs = "  differs" if config and own and config != own else ""
            table.append(
                [
                    text(it, "name", "?"),
                    text(it, "address", "-"),
                    text(it, "state", "-")
                    + (", witness" if it.get("is_witness") is True else "")
                    + (f": {text(it, 'problem')}" if text(it, "problem") else ""),
                    millis(number(it, "heard_ms")),
                    millis(number(it, "rtt_ms")),
                    text(it, "version", "-"),
                    (config or "-") + differs,
                ]
            )
    return table


def _peers(status: Mapping[str, object]) -> list[list[str]]:
    table = [["PEER", "ADDRESS", "AS", "STATE", "SINCE", "BFD", "ROUTES SENT"]]
    for it in rows(status, "peers"):
        first = [text(it, key, "-") for key in ("name", "address", "asn", "state")]
        table.append([*first, date(number(it, "since")), text(it, "bfd", "-"), text(it, "routes_sent", "-")])
    return table


def _vips(status: Mapping[str, object]) -> list[list[str]]:
    table = [["VIP", "ADDRESS", "GROUP", "HOLDER", "SINCE", "WHY", "LAST OUTAGE (detect+elect+add+announce)"]]
    shared = find_groups_with_many_holders(status)
    for it in rows(status, "vips"):
        holder, is_shared = text(it, "holder"), text(it, "group") in shared
        # Without a holder the newest outage is not over.
        outage: Mapping[str, object] = part(it, "last_outage") if holder else {}
        parts = "+".join(f"{it:.0f}" for it in items(outage, "parts") if isinstance(it, int | float) and abs(it) < 1e15)
        how = parts or text(outage, "how")
        table.append(
            [
                text(it, "name", "?"),
                text(it, "address", "-"),
                text(it, "group", "-"),
                (f"{holder} (of many)" if holder else "not this node") if is_shared else holder or "-",
                date(number(it, "held_since")),
                text(it, "why", "-"),
                millis(number(outage, "milliseconds")) + (f" ({how})" if how else ""),
            ]
        )
    return table


def _listeners(status: Mapping[str, object]) -> list[list[str]]:
    table = [["LISTENER", "ON", "PROXY", "CONNS", "BACKENDS"]]
    for it in rows(status, "listeners"):
        backends = rows(it, "backends")
        count = f"{sum(backend.get('is_up') is True for backend in backends)}/{len(backends)}"
        down = "; ".join((*describe_down_backends(it, number(status, "time")).values(), *_drained_backends(it)))
        table.append(
            [
                text(it, "name", "?"),
                text(it, "on", "-"),
                text(it, "proxy", "-"),
                _connections(it) if it.get("is_listening") is True else "closed",
                (count if backends else "-") + (f"  {down}" if down else ""),
            ]
        )
    return table


def _connections(listener: Mapping[str, object]) -> str:
    waiting = text(listener, "waiting")
    return text(listener, "connections", "-") + (f" ({waiting} waiting)" if waiting not in ("", "0") else "")


def _agents(status: Mapping[str, object]) -> list[list[str]]:
    """Show the agents, each with the words and numbers of its own status."""
    table = [["AGENT", "STATE", "DETAIL"]]
    for it in rows(status, "agents"):
        detail = part(it, "detail")
        said = [f"{key} {value}" for key, value in detail.items() if key != "problem" and _is_word_or_number(value)]
        table.append([text(it, "name", "?"), text(it, "state", "-"), ", ".join(said) or "-"])
    return table


def _is_word_or_number(value: object) -> bool:
    return isinstance(value, str | int | float) and not isinstance(value, bool) and value != ""


def _drained_backends(listener: Mapping[str, object]) -> Iterator[str]:
    for it in rows(listener, "backends"):
        if it.get("weight") == 0:
            state = f", {count} open" if (count := text(it, "connections")) else ""
            yield f"{text(it, 'name', '?')} drained" + (state if it.get("is_up") is True else ", down")
