"""The events that the core sends to observers, which are plugins such as the metrics and the history."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen

if TYPE_CHECKING:
    from collections.abc import Mapping


@frozen(kw_only=True)
class Event:
    """An event for people and metrics, never for control.

    `name` is a stable word; `message` one line; `fields` has its objects and its numbers:

    leading     group, term, why ("n3 is silent", "" where the election does not say), kind (as in `Cause`)
    following   group, leader
    announced   vip, group, outage_ms (the parts of `Outage`; empty where no failover ended)
    withdrawn   vip
    health      vip, level ("good", "degraded", "failed")
    fit, unfit  group (one of its health checks begins to pass, or to fail)
    fitness     group, fitness (0 to 100, for any cause), reason, is_drained

    The events failover, move (a planned one), unheld, member, configuration, command and daemon are for the history.
    Their fields are those of `kubevip.status.HistoryRow`. Groups that move together share one event.
    """

    name: str
    message: str
    fields: Mapping[str, object] = field(factory=dict[str, object])


def ignore_event(name: str, message: str, **fields: object) -> None:
    """Do nothing with an event: the default where a part of the core has no observers."""
