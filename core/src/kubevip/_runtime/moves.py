"""Confirms a move: the election has given the group to a node, but its announcers may still be at work, or fail."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, cast

from anyio import current_time, sleep

from kubevip._contract.desired import Kind
from kubevip._contract.health import Level
from kubevip.abc import SupportsRequests
from kubevip.errors import ControlError, KubevipError

if TYPE_CHECKING:
    from kubevip._runtime.reconciler import Reconciler
    from kubevip._runtime.status_store import StatusStore

#: How long the addresses may take to answer; within the time of one request.
ANSWER_SECONDS = 40.0

#: For addresses that this node cannot see, the group has to stay with its new holder for so long.
UNSEEN_SECONDS = 3.0

#: So long this node may still know the previous holder.
STALE_HOLDER_SECONDS = 1.0

#: The pause before each look. The first one leaves the processor to the takeover.
LOOK_SECONDS = 0.05


async def confirm_move(group: str, to: str, store: StatusStore, reconciler: Reconciler) -> str:
    """Wait until all addresses of `group` answer on the node `to`; return a line for the user.

    :raises ControlError: when the group leaves that node again, or an address does not answer in time.
    """
    names = {vip.name for vip in store.vips.now.values() if vip.group == group}
    began, answering = current_time(), set[str]()
    while True:
        await sleep(LOOK_SECONDS)
        seen = _look_here(names, group, store) if to == store.node else await _ask_announcers(group, reconciler)
        answering |= {name for name, answers in seen.items() if answers}
        if names <= answering:
            return f"{group} is held by {to}"
        seconds, silent = current_time() - began, ", ".join(sorted(seen.keys() - answering)[:3])
        if seconds > STALE_HOLDER_SECONDS and (leader := _leader_of(group, store)) not in (to, None):
            raise ControlError(f"group {group!r}: {to} could not hold it, and {leader} has it now; see the log of {to}")
        if not silent and seconds > UNSEEN_SECONDS:
            return f"{to} leads {group}; this node cannot see whether its addresses answer: run kubevip status on {to}"
        if seconds > ANSWER_SECONDS:
            raise ControlError(
                f"group {group!r} went to {to}, but {silent} has not answered within {ANSWER_SECONDS:g} s; "
                f"run kubevip status on {to}"
            )


def _look_here(names: set[str], group: str, store: StatusStore) -> dict[str, bool]:
    vips = [vip for name in names if (vip := store.vips.get(name)) is not None]
    if failed := next((vip for vip in vips if vip.health.level is Level.FAILED), None):
        raise ControlError(f"group {group!r}: this node cannot hold {failed.name}: {failed.health.reason}")
    return {vip.name: vip.is_held for vip in vips}


async def _ask_announcers(group: str, reconciler: Reconciler) -> dict[str, bool]:
    """Return whether another node answers, for each address that an announcer can see."""
    seen: dict[str, bool] = {}
    for kind, _, task in tuple(reconciler.services()):
        if kind is Kind.ANNOUNCER and isinstance(task.service, SupportsRequests):
            with suppress(KubevipError):  # it cannot look
                answer = await task.service.request("look", {"group": group})
                found = cast("Mapping[str, object]", answer if isinstance(answer, Mapping) else {})
                seen |= {name: it and seen.get(name, True) for name, it in found.items() if isinstance(it, bool)}
    return seen


def _leader_of(group: str, store: StatusStore) -> str | None:
    if (status := store.groups.get(group)) is None:
        return None
    return store.node if status().is_leading else status().leader
