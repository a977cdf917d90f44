"""Asks the election to move a group, and waits until the group's addresses answer on the new holder.

An election refuses a node that is less fit than others. But some faults can be tested only by the holder, such as a
dead uplink with one address. So after a refusal, the target's announcers are asked to overlook such faults.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, TypeVar, cast

from anyio import current_time, move_on_after, sleep

from kubevip._contract.desired import Kind, Placement
from kubevip._contract.health import Level
from kubevip._contract.names import LOOK, RETRY
from kubevip._runtime.resolved import Resolved
from kubevip.abc import SupportsFitness, SupportsPlacement, SupportsRequests, SupportsStatus
from kubevip.errors import ControlError, KubevipError
from kubevip.status import rows, text
from kubevip_daemon._process.moving.pair_move import UnfitError, spell_member

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from kubevip._runtime.context import Observers
    from kubevip._runtime.reconciler import Reconciler
    from kubevip._runtime.status_store import StatusStore
    from kubevip_daemon._config.sources import Sources
    from kubevip_daemon._process.moving.pair_move import PairMove

T = TypeVar("T")

#: How long the addresses of a moved group may take to answer; within the time of one request.
ANSWER_SECONDS = 40.0

#: If this node cannot probe the addresses, a move counts as done when the new holder has kept the group this long.
UNSEEN_SECONDS = 3.0

#: How long after a move this node may still report the previous holder.
STALE_HOLDER_SECONDS = 1.0

#: How long a refused move is repeated, while the target's fitness rises and the election learns of that.
RETRY_SECONDS = 6.0

#: The pause before each poll. The first pause leaves the CPU to the failover.
POLL_SECONDS = 0.05


class Moves:
    """Answers the requests "move" and "retry"."""

    def __init__(
        self, reconciler: Reconciler, sources: Sources, store: StatusStore, observers: Observers, pair_move: PairMove
    ) -> None:
        self._reconciler = reconciler
        self._sources = sources
        self._store = store
        self._observers = observers
        self._pair_move = pair_move

    async def move(self, group: str, to: str) -> str:
        """Move a group to the node `to`, and wait until its addresses answer there."""
        found = next((it for it in self._store.snapshot().groups if it.name == group), None)
        if found is None:
            known = ", ".join(it.name for it in self._store.snapshot().groups) or "none"
            raise ControlError(f"there is no group {group!r} (groups: {known})")
        if found.has_many_holders:
            raise ControlError(f"group {group!r}: every fit node holds it; to take a node out, run kubevip drain there")
        election = self._reconciler.opened(Kind.ELECTION, found.election)
        if election is None:
            raise ControlError(
                f"group {group!r}: election {found.election!r} is not running on {self._store.node}, because it is "
                "starting or has failed; see kubevip status, or run this command on another node"
            )
        follows_drain = isinstance(election, SupportsFitness) and not self._reconciler.is_alone(group)
        if follows_drain and not isinstance(election, SupportsPlacement):
            groups = (self._sources.wanted.value or Resolved()).groups
            placement = next((it.placement for it in groups if it.name == group), Placement())
            return await self._move_or_retry(group, to, partial(self._pair_move.move, group, to, placement), UnfitError)
        if not isinstance(election, SupportsPlacement):
            raise ControlError(f"group {group!r}: election {found.election!r} cannot move a group")
        to = spell_member(to, _list_members(election, self._store.node))
        if to == self._store.node and self._reconciler.is_drained:
            raise ControlError(
                f"group {group!r}: {to} is drained and would give it away; first run kubevip drain --undo"
            )
        since = None if found.leader == to else current_time()
        await self._move_or_retry(group, to, partial(election.move, group, to), KubevipError)
        return await _confirm_move(group, to, since, self._store, self._reconciler)

    async def retry_here(self, group: str) -> bool:
        """Tell the announcers to overlook the faults that only a holder can test; return whether there is one."""
        return any(it is True for it in await _tell_announcers(RETRY, {"group": group}, self._reconciler))

    async def _move_or_retry(
        self, group: str, to: str, move: Callable[[], Awaitable[T]], refusal: type[KubevipError]
    ) -> T:
        """Call `move`. If it raises `refusal` and the node `to` overlooks a fault, repeat it for a while."""
        try:
            return await move()
        except refusal:
            if not await self._retry_on(to, group):
                raise
        deadline = current_time() + RETRY_SECONDS
        while current_time() < deadline:
            with suppress(refusal):
                return await move()
            await sleep(10 * POLL_SECONDS)
        return await move()

    async def _retry_on(self, node: str, group: str) -> bool:
        """Call `retry_here` on a node; return False if that node cannot be asked."""
        if spell_member(node, [self._store.node]) == self._store.node:
            return await self.retry_here(group)
        with move_on_after(RETRY_SECONDS), suppress(KubevipError):
            return (await self._observers.ask_peers(RETRY, {"group": group}, node)).get(node) is True
        return False


def _list_members(election: object, own: str) -> list[str]:
    status: Mapping[str, object] = election.status() if isinstance(election, SupportsStatus) else {}
    return [own, *(text(row, "name") for row in rows(status, "members"))]


async def _confirm_move(group: str, to: str, since: float | None, store: StatusStore, reconciler: Reconciler) -> str:
    """Wait until all addresses of `group` answer on the node `to`; return a line for the user.

    The election has given the group to that node, but its announcers may still be at work, or fail.

    :param since: when the move began; None if `to` had the group already.
    :raises ControlError: when the group leaves that node again, or an address does not answer in time.
    """
    names = {vip.name for vip in store.vips.now.values() if vip.group == group}
    began = current_time()
    answering = set[str]()
    while True:
        await sleep(POLL_SECONDS)
        if to == store.node:
            seen = _read_local_addresses(names, group, store)
        else:
            seen = await _ask_announcers(group, since, reconciler)
        answering |= {name for name, answers in seen.items() if answers}
        if names <= answering:
            return f"{group} is held by {to}"
        seconds = current_time() - began
        missing = ", ".join(sorted(seen.keys() - answering)[:3])
        leader = _leader_of(group, store)
        if seconds > STALE_HOLDER_SECONDS and leader not in (to, None):
            raise ControlError(f"group {group!r}: {to} could not hold it, and {leader} has it now; see the log of {to}")
        if not missing and seconds > UNSEEN_SECONDS:
            return f"{to} leads {group}; this node cannot see whether its addresses answer: run kubevip status on {to}"
        if seconds > ANSWER_SECONDS:
            raise ControlError(
                f"group {group!r} went to {to}, but {missing} has not answered within {ANSWER_SECONDS:g} s; "
                f"run kubevip status on {to}"
            )


def _read_local_addresses(names: set[str], group: str, store: StatusStore) -> dict[str, bool]:
    """Return whether this node holds each of these virtual IPs; raise ControlError if one has failed."""
    vips = [vip for name in names if (vip := store.vips.get(name)) is not None]
    failed = next((vip for vip in vips if vip.health.level is Level.FAILED), None)
    if failed:
        raise ControlError(f"group {group!r}: this node cannot hold {failed.name}: {failed.health.reason}")
    return {vip.name: vip.is_held for vip in vips}


async def _ask_announcers(group: str, since: float | None, reconciler: Reconciler) -> dict[str, bool]:
    """Return whether another node answers, for each address that an announcer can see."""
    seen: dict[str, bool] = {}
    for answer in await _tell_announcers(LOOK, {"group": group, "since": since}, reconciler):
        found = cast("Mapping[str, object]", answer if isinstance(answer, Mapping) else {})
        for name, answers in found.items():
            if isinstance(answers, bool):
                seen[name] = answers and seen.get(name, True)  # all announcers have to agree
    return seen


async def _tell_announcers(verb: str, args: Mapping[str, object], reconciler: Reconciler) -> list[object]:
    """Send a request to all announcers, and return the answers of those that know it."""
    answers: list[object] = []
    for kind, _, task in tuple(reconciler.services()):
        if kind is Kind.ANNOUNCER and isinstance(task.service, SupportsRequests):
            with suppress(KubevipError):
                answers.append(await task.service.request(verb, args))
    return answers


def _leader_of(group: str, store: StatusStore) -> str | None:
    status = store.groups.get(group)
    if status is None:
        return None
    return store.node if status().is_leading else status().leader
