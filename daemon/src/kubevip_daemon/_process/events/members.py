"""Records changes of the cluster's members: a member is added or removed, stops responding, or responds again.

Elections send no such events, so this module polls their status. It sends each change to the observers, one of which
keeps the records of `kubevip history`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import sleep

from kubevip._contract.desired import Kind
from kubevip.status import MemberRow, read_row, rows

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from kubevip._runtime.context import Observers
    from kubevip._runtime.reconciler import Reconciler

POLL_SECONDS = 1.0


class MemberChanges:
    """Compares the members of one election between polls. A state applies when two polls in a row find it."""

    def __init__(self) -> None:
        self._last_poll: Mapping[str, bool] = {}
        self._is_heard: dict[str, bool | None] = {}  # None: the member has not responded since this process started

    def update(self, responding: Mapping[str, bool]) -> Iterator[tuple[str, str]]:
        """Yield each member that has changed, with the change; `responding` is the result of the latest poll."""
        for name in sorted(self._is_heard.keys() - responding.keys()):
            del self._is_heard[name]
            yield name, "was removed"
        for name, is_heard in responding.items():
            if name not in self._is_heard and self._last_poll:
                yield name, "was added"
            before = self._is_heard.setdefault(name, None)
            if before is None:
                self._is_heard[name] = is_heard or None
            elif is_heard != before and is_heard == self._last_poll[name]:  # two polls agree on the change
                self._is_heard[name] = is_heard
                yield name, "responds again" if is_heard else "stopped responding"
        self._last_poll = responding


async def watch_members(reconciler: Reconciler, observers: Observers) -> None:
    """Poll the members of each election once a second, until cancelled."""
    changes: dict[str, MemberChanges] = {}
    while True:
        await sleep(POLL_SECONDS)
        for kind, election, task in tuple(reconciler.services()):
            if kind is not Kind.ELECTION:
                continue
            members = [read_row(MemberRow, it) for it in rows(task.status(), "members")]
            if not members:  # the election is closed, or does not know its members
                continue
            responding = {it.name: it.is_heard for it in members}
            for name, change in changes.setdefault(election, MemberChanges()).update(responding):
                observers.notify("member", f"member {name} of election {election} {change}", member=name)
