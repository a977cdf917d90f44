"""The holders of groups and their log, without the rest of a node."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

from kubevip._runtime.reports.holders import Holders
from kubevip._runtime.reports.moves import Elected
from kubevip_daemon._process.events.move_logs import logging_moves


@asynccontextmanager
async def logging_holders(node, addresses=None):
    """Yield the `holders` of a node, its `events`, and `elect`, which passes on a report of the election."""
    holders = Holders(node)
    events = []

    async def list_addresses():
        return addresses or {}

    def elect(group, holder, cause=None, *, explain=str, loss=None):
        holders.note_elected(group, Elected(holder, explain, cause, loss=loss))

    store = SimpleNamespace(node=node, addresses=list_addresses)
    observers = SimpleNamespace(notify=lambda name, message, **fields: events.append((name, fields)))
    async with logging_moves(SimpleNamespace(holders=holders, store=store, observers=observers)):
        yield SimpleNamespace(holders=holders, events=events, elect=elect)
