"""`kubevip events`: prints each change of a group's holder as one line of JSON."""

from __future__ import annotations

import json
import sys
import time
from typing import TYPE_CHECKING

from kubevip.control import follow
from kubevip.status import GroupRow

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from pathlib import Path

#: The pause after each answer of the daemon, per group. It limits the daemon's load when there are thousands of groups.
REST_SECONDS = 0.0001


def print_events(socket: Path, group: str | None) -> None:
    """Print the current state of each group, and then each change, until interrupted or until the output is closed."""
    known: Mapping[str, GroupRow] = {}
    for number, groups in enumerate(follow(socket, group)):
        if group and not groups and number == 0:
            print(f"no running daemon has a group {group!r}; waiting for it", file=sys.stderr)
        for change in compare(known, groups):
            print(json.dumps({"time": round(time.time(), 3), **change}), flush=True)  # noqa: TID251 -- only shown
        known = groups
        time.sleep(REST_SECONDS * len(groups))  # noqa: TID251 -- there is no event loop here


def compare(before: Mapping[str, GroupRow], now: Mapping[str, GroupRow]) -> Iterator[dict[str, object]]:
    """Yield the events that lead from `before` to `now`. A group that is missing from `now` has no known holder."""
    for name in {**before, **now}:
        old = before.get(name)
        new = now.get(name, GroupRow())
        was_held = old is not None and old.is_leading
        is_same_tenure = old is not None and was_held and new.is_leading and old.term == new.term
        if was_held and not is_same_tenure:
            yield {"event": "lost", "group": name, "holder": None if new.is_leading else new.leader}
        if new.is_leading and not is_same_tenure:
            yield {"event": "gained", "group": name, "holder": new.leader}
        elif not new.is_leading and not was_held and (old is None or old.leader != new.leader):
            yield {"event": "following", "group": name, "holder": new.leader}
