"""Logs when a group of virtual IPs has no holder, why, and when it has a holder again.

Clients notice a missing holder, so the line is a warning. Groups with the same outcome share one line.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from typing import TYPE_CHECKING

from kubevip.status import list_some

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from kubevip._runtime.reports.moves import Vacancy

logger = logging.getLogger("kubevip.leadership")

#: The reason logged for a lost group when its election gives none.
LAPSED = "its lease expired before it was renewed"

#: This many names or addresses are listed; more are counted.
MAX_LISTED = 3


def log_vacancies(
    vacancies: Iterable[Vacancy], addresses: Mapping[str, Collection[str]], node: str, notify: Callable[..., None]
) -> None:
    """Log the vacancies that `node` has seen. `notify` sends an event to the plugins."""
    batches: defaultdict[object, list[Vacancy]] = defaultdict(list)
    for vacancy in vacancies:
        batches[vacancy.holder, vacancy.is_lost, vacancy.seconds].append(vacancy)
    for batch in batches.values():
        message = _describe(batch, addresses, node)
        logger.log(logging.WARNING if batch[0].seconds is None else logging.INFO, "%s", message)
        notify("unheld", message, groups=tuple(it.group for it in batch), holder=batch[0].holder)


def _describe(batch: Sequence[Vacancy], addresses: Mapping[str, Collection[str]], node: str) -> str:
    """Return the line that `node` logs for groups with the same outcome; `addresses` has each group's addresses."""
    outcome = batch[0]
    groups = [it.group for it in batch]
    reasons = [*dict.fromkeys(it.reason or LAPSED for it in batch if it.reason or it.is_lost)]
    held = [address for group in groups for address in addresses.get(group, ())]
    what = list_some(held, MAX_LISTED) or "its leadership"
    whose = f"group{'s' if len(groups) > 1 else ''} {list_some(sorted(groups), MAX_LISTED)}"
    reason = f": {list_some(reasons, MAX_LISTED, separator='; ')}" if reasons else ""
    if outcome.seconds is not None:
        return f"{whose}: {outcome.holder} holds {what} now, after {outcome.seconds} s"
    if not outcome.is_lost:
        return f"{whose}: no node is known to hold {what}{reason}"
    if outcome.holder == node:
        return f"{whose}: lost {what} for a moment{reason}"
    new_holder = f", {outcome.holder} has it now" if outcome.holder else ""
    return f"{whose}: gave up {what}{new_holder}{reason}"
