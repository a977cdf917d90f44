"""Starts and stops the three loggers that report how groups of virtual IPs move between nodes.

They log each failover, each group that no node holds, and a summary when many addresses move at once.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from anyio import CancelScope, create_task_group

from kubevip._runtime.reports.moves import Move, Vacancy
from kubevip_daemon._process.events.failovers import log_moves
from kubevip_daemon._process.events.summary import Summary
from kubevip_daemon._process.events.unheld_groups import log_vacancies

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from kubevip._runtime.context import Context


@asynccontextmanager
async def logging_moves(context: Context) -> AsyncGenerator[None]:
    """Log failovers, groups without a holder, and summaries of large moves, while the body runs."""
    summary = Summary()
    context.observers.move_observers = (summary,)

    # The summary outlives a cancellation, because a stopping node still gives up its addresses. The failover log must
    # end at once instead, so that it writes its last event while the plugin that keeps the history is still open.
    summary_scope = CancelScope(shield=True)

    async def summarize() -> None:
        with summary_scope:
            await summary.run()

    async with create_task_group() as tg:
        tg.start_soon(_log_records, context)
        tg.start_soon(summarize)
        try:
            yield
        finally:
            summary_scope.cancel()
            tg.cancel_scope.cancel()


async def _log_records(context: Context) -> None:
    """Log the records of `Holders` until cancelled, and then the last failovers."""
    node = context.store.node
    notify = context.observers.notify
    try:
        while True:
            records = await context.holders.wait_for_records()
            log_moves((it for it in records if isinstance(it, Move)), node, notify)
            if vacancies := [it for it in records if isinstance(it, Vacancy)]:
                log_vacancies(vacancies, await context.store.addresses(), node, notify)
    finally:
        log_moves((it for it in context.holders.finish() if isinstance(it, Move)), node, notify)
