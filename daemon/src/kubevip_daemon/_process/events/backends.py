"""Records when a load balancer has no backend that is up, and when it has one again.

Such a load balancer refuses its clients although its virtual IP answers, so no failover shows the outage. Load
balancers that change at the same time share one record.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from anyio import current_time, sleep

from kubevip._contract.toolbox.persistent_map import PersistentMap
from kubevip._contract.toolbox.sizes import CHEAP_PER_TURN
from kubevip._contract.toolbox.turns import in_turns
from kubevip.status import list_some

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from kubevip._contract.snapshot import ListenerStatus
    from kubevip._runtime.status_store import Rows

POLL_SECONDS = 0.5


async def watch_backends(listeners: Rows[tuple[str, str], ListenerStatus], notify: Callable[..., None]) -> None:
    """Compare the listeners that have changed with their previous state, until cancelled. `notify` sends an event."""
    seen = PersistentMap[tuple[str, str], "ListenerStatus"]()
    down_since: dict[tuple[str, str], float] = {}  # by name and socket
    while True:
        await sleep(POLL_SECONDS)
        changed = listeners.now.changed_since(seen)
        seen = listeners.now
        changes = defaultdict[str, set[str]](set)  # the names of the load balancers, by their change
        now = current_time()
        async for key in in_turns(changed, CHEAP_PER_TURN):
            listener = seen.get(key)
            if listener is None or not listener.is_listening:  # it has left this node
                down_since.pop(key, None)
            elif _has_backend(listener) and key in down_since:
                changes[f"a backend is up again, after {now - down_since.pop(key):.0f} s"].add(listener.name)
            elif not _has_backend(listener) and key not in down_since:
                down_since[key] = now
                changes["no backend is up"].add(listener.name)
        for change, names in changes.items():
            notify("backends", f"{_name_balancers(names)}: {change}")


def _has_backend(listener: ListenerStatus) -> bool:
    """Return whether a backend takes clients. A listener without backends may answer all requests by itself."""
    health = listener.health
    is_any_up = any(backend.is_up and backend.backend.weight for backend in health.backends)
    return is_any_up or not (health.backends or health.is_unusable)


def _name_balancers(names: Collection[str]) -> str:
    return f"load balancer{'s' if len(names) > 1 else ''} {list_some(sorted(names))}"
