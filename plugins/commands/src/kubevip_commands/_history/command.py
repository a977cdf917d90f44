"""`kubevip history` prints the records of the history file. Only `--all` needs a running daemon."""

from __future__ import annotations

import argparse
import json
import sys
import time
from datetime import datetime
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip import Duration, Section, structure
from kubevip.errors import ConfigError, KubevipError, NotPermittedError
from kubevip.status import HistoryRow, aligned, items, part, printable, read_row, read_status, row_to_json
from kubevip_commands._history.file import FILE_NAME, read_records, write_json
from kubevip_commands._history.merging import merge

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

    from kubevip.control import Client

DAY_SECONDS = 86400
POLL_SECONDS = 0.2


@frozen
class _Age:
    age: Duration


def parse_since(text: str) -> float:
    """Parse the value of `--since` into a Unix time. The value is an age such as "12h" or "3d", or an ISO 8601 time.

    :raises argparse.ArgumentTypeError: for any other text.
    """
    now = time.time()  # noqa: TID251 -- records have wall-clock times
    try:
        if text.endswith("d") and text[:-1].isdecimal():
            return now - int(text[:-1]) * DAY_SECONDS
        if text.endswith(("s", "m", "h")):
            return now - structure(Section(provider="", data={"age": text}), _Age).age
        return datetime.fromisoformat(text).timestamp()
    except ConfigError, ValueError, OverflowError:
        raise argparse.ArgumentTypeError(
            f"expected an age like 30m, 12h or 3d, or a time like '2026-11-22 03:00', got {text[:60]!r}"
        ) from None


def select(records: Iterable[HistoryRow], group: str | None, since: float) -> list[HistoryRow]:
    """Return the records that match `group` and `since`, oldest first. A record without groups matches every group."""
    found = (it for it in records if it.time >= since and (group is None or group in it.groups or not it.groups))
    return sorted(found, key=lambda it: it.time)


def print_history(state_dir: Path, group: str | None, since: float, *, as_json: bool) -> None:
    """Print the matching records, the newest last.

    :raises KubevipError: when there is no history, or it cannot be read.
    """
    records = _read(state_dir)
    if not records:
        raise KubevipError(
            f"there is no history in {state_dir}; if the daemon runs with --instance or --state-dir, add that option"
        )
    if group is not None and not any(group in it.groups for it in records):
        print(f"kubevip: no record names the group {group!r}", file=sys.stderr)
    selected = select(records, group, since)
    for line in map(write_json, selected) if as_json else render(selected):
        print(line)


def print_all_histories(client: Client, group: str | None, since: float, *, as_json: bool) -> None:
    """Print the matching records of all members, the newest last.

    :raises KubevipError: when no daemon runs.
    """
    answers = part({"answers": client.request("peers", {"verb": "history"})}, "answers")
    if not answers:
        print(
            "kubevip: this node knows no other member that it can ask; they all need `observers: {cluster: {}}`",
            file=sys.stderr,
        )
    histories = {read_status(client.request("status")).node: _read(client.path.parent)}
    for node in answers:
        histories[node] = [read_row(HistoryRow, record) for record in items(part(answers, node), "answer")]
        if error := part(answers, node).get("error"):
            print(printable(f"kubevip: the records of {node} are missing: {error}"), file=sys.stderr)
    merged = merge({node: select(records, group, since) for node, records in histories.items()})
    if as_json:
        for record, nodes in merged:
            print(json.dumps({**row_to_json(record), "nodes": nodes}))
        return
    rows = [(_write_time(it.time), ",".join(nodes), it.kind, it.message) for it, nodes in merged]
    heading = (f"TIME ({time.strftime('%Z')})", "NODES", "KIND", "WHAT")
    print(*aligned([heading, *([*map(printable, row)] for row in rows)]), sep="\n")


def follow_history(state_dir: Path, group: str | None) -> None:
    """Print each new record as JSON, until interrupted or until the output is closed."""
    path = state_dir / FILE_NAME
    known = set(_read(state_dir))
    modified_at = 0
    while True:
        time.sleep(POLL_SECONDS)  # noqa: TID251 -- there is no event loop here
        if not path.exists() or path.stat().st_mtime_ns == modified_at:
            continue
        modified_at = path.stat().st_mtime_ns
        records = _read(state_dir)
        for record in select((it for it in records if it not in known), group, 0.0):
            print(write_json(record), flush=True)
        known = set(records)


def render(records: Sequence[HistoryRow]) -> list[str]:
    """Format `records` as the lines of a table, with times in this machine's time zone."""
    rows = [(_write_time(it.time), printable(it.kind), printable(it.message)) for it in records]
    return aligned([(f"TIME ({time.strftime('%Z')})", "KIND", "WHAT"), *rows])


def _write_time(seconds: float) -> str:
    try:
        return datetime.fromtimestamp(seconds).isoformat(" ", "milliseconds")
    except OverflowError, ValueError, OSError:  # the year is out of range
        return "?"


def _read(state_dir: Path) -> list[HistoryRow]:
    path = state_dir / FILE_NAME
    try:
        return read_records(path)
    except PermissionError as error:
        raise NotPermittedError(f"{path}: {error.strerror}; run as root or as the daemon's user") from None
    except OSError as error:
        raise KubevipError(f"{path}: {error.strerror}") from None
