"""Logs each failover with its cause and its outage: "group web moved from n1 to n3, because n1 stopped responding".

Groups that move together share one line and one event. The new holder adds the length of the outage, and logs an
unplanned failover as a warning; the other nodes log it at INFO.
"""

from __future__ import annotations

import logging
import time
from collections import Counter, defaultdict
from typing import TYPE_CHECKING

from anyio import current_time

from kubevip.status import list_some
from kubevip.status._words import millis

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from kubevip._runtime.reports.moves import Change, Move

logger = logging.getLogger("kubevip.failover")

#: The reasons for the causes whose `why` is only their kind.
_REASONS = {
    "first": "the group had no holder",
    "moved": "an operator ran `kubevip move`",
    "preferred": "the configuration prefers {holder}",
}


def log_moves(moves: Iterable[Move], node: str, notify: Callable[..., None]) -> None:
    """Log the moves that `node` has seen. `notify` sends an event to the plugins."""
    repeats: Counter[tuple[str, Change]] = Counter()  # a group that makes the same move twice gets two lines
    batches: defaultdict[tuple[Change, int], list[Move]] = defaultdict(list)
    for move in moves:
        repeats[move.group, move.change] += 1
        batches[move.change, repeats[move.group, move.change]].append(move)
    for (change, _), batch in batches.items():
        message = _describe(change, batch)
        level = logging.WARNING if change.holder == node and not change.is_planned else logging.INFO
        logger.log(level, "%s: %s", "planned move" if change.is_planned else "failover", message)
        seconds_ago = current_time() - min(move.at for move in batch)
        notify(
            "move" if change.is_planned else "failover",
            message,
            time=time.time() - seconds_ago,  # noqa: TID251 -- shown to people, decides nothing
            groups=tuple(move.group for move in batch),
            previous=change.previous,
            holder=change.holder,
            cause=change.cause and change.cause.kind,
            why=change.cause and change.cause.why,
            outage_ms=tuple(round(part, 1) for part in _find_longest_outage(batch)),
        )


def _find_longest_outage(batch: Sequence[Move]) -> tuple[float, ...]:
    return () if any(move.was_frozen for move in batch) else max((move.outage_ms for move in batch), key=sum)


def _describe(change: Change, batch: Sequence[Move]) -> str:
    """Return the line for a failover: "group web moved from n1 to n3, because n1 stopped responding; outage 190 ms"."""
    previous, holder, cause = change
    groups = [move.group for move in batch]
    own_faults = [*dict.fromkeys(move.own_fault for move in batch if move.own_fault)]
    line = f"group {groups[0]}" if len(groups) == 1 else f"groups {list_some(groups)}"
    if previous is None:
        line += f" went to {holder}"
    elif previous == holder:
        line += f" came back to {holder}"
    else:
        line += f" moved from {previous} to {holder}"
    if cause is not None and cause.why:
        is_only_kind = cause.kind in _REASONS and cause.why == cause.kind
        line += f", because {_REASONS[cause.kind].format(holder=holder) if is_only_kind else cause.why}"
    if own_faults:
        line += f" ({list_some(own_faults, 1, separator='; ')})"
    if any(move.was_frozen for move in batch):
        line += f"; the length of the outage is unknown, because {holder} was frozen"
    elif outage_ms := _find_longest_outage(batch):
        line += f"; outage {millis(sum(outage_ms))}"
    return line
