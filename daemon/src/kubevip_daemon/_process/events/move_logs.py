"""Starts and stops the three loggers that report how groups of virtual IPs move between nodes.

The runtime sends its events to all three, through `Observers.move_observers`. They log each failover, each group that
no node holds, and a summary when many addresses move at once.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from anyio import CancelScope, create_task_group

from kubevip_daemon._process.events.failovers import FailoverLog
from kubevip_daemon._process.events.summary import Summary
from kubevip_daemon._process.events.unheld_groups import UnheldGroupsLog

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from kubevip._runtime.context import Context


@asynccontextmanager
async def logging_moves(context: Context) -> AsyncGenerator[None]:
    """Log failovers, groups without a holder, and summaries of large moves, while the body runs."""
    store = context.store
    observers = context.observers
    failovers = FailoverLog(store.node, observers.notify, context.holders.may_have_answered)
    unheld_groups = UnheldGroupsLog(store.addresses, store.node, observers.notify)
    summary = Summary()
    observers.move_observers = (failovers, unheld_groups, summary)

    # The summary outlives a cancellation, because a stopping node still gives up its addresses. The failover log must
    # end at once instead, so that it writes its last event while the plugin that keeps the history is still open.
    summary_scope = CancelScope(shield=True)

    async def summarize() -> None:
        with summary_scope:
            await summary.run()

    async with create_task_group() as tg:
        tg.start_soon(failovers.run)
        tg.start_soon(unheld_groups.run)
        tg.start_soon(summarize)
        try:
            yield
        finally:
            summary_scope.cancel()
            tg.cancel_scope.cancel()
