"""The events that the core sends to observers, such as the metrics and the history."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen

if TYPE_CHECKING:
    from collections.abc import Mapping


@frozen(kw_only=True)
class Event:
    """An event that the core sends to observers. Use it to inform people or for metrics, never to control anything.

    `name` is a stable word that identifies the kind of event, and `message` is one line for people. The keys in
    `fields` depend on the event's name:
    - `leading`: this node has begun to lead a group. The keys are `group`, `term`, `why` and `kind`. `why` and `kind`
      are as in `Cause`. `why` is a text such as "n3 stopped responding", or "" if the election gives no reason.
    - `following`: this node does not lead a group. The keys are `group` and `leader`.
    - `announced`: a virtual IP is up on this node. The keys are `vip`, `group` and `outage_ms`. `outage_ms` has the
      milliseconds of the four phases of the failover: detecting, electing, adding and announcing. It is empty if the
      announcement did not end a failover.
    - `withdrawn`: a virtual IP is no longer up on this node. The key is `vip`.
    - `health`: the health of a virtual IP has changed. The keys are `vip` and `level`, which is "good", "degraded" or
      "failed".
    - `fit` and `unfit`: one of a group's health checks has begun to pass, or to fail. The key is `group`.
    - `fitness`: this node's fitness for a group has changed, for any cause. The keys are `group`, `fitness` (0 to 100),
      `reason` and `is_drained`.

    The core also sends the following events, which `kubevip history` shows. Their `fields` have the keys of
    `kubevip.status.HistoryRow`.
    - `failover` and `move`: a group has a new holder; a `move` was planned. If several groups move together, the core
      sends one event for all of them.
    - `unheld`: this node has lost a group without handing it over, or a group has had no holder for a while, or such a
      group has a holder again.
    - `member`: a member of the cluster was added, removed or replaced, has stopped responding, or responds again;
      or this node has bootstrapped a cluster.
    - `split-brain`: another node has held a group at the same time as this node.
    - `backends`: a load balancer has no backend that is up, or has one again.
    - `configuration`: the node has applied or rejected a changed configuration.
    - `command`: someone has run a command that changes something.
    - `daemon`: kubevip starts, stops, or has noticed that it was frozen. In the last case, `why` is "frozen".
    """

    name: str
    message: str
    fields: Mapping[str, object] = field(factory=dict[str, object])


def ignore_event(name: str, message: str, **fields: object) -> None:
    """Do nothing with an event: the default where a part of the core has no observers."""
