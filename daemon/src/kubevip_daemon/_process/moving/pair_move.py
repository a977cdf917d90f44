"""`kubevip move` for an election that cannot choose the next holder, such as VRRP.

With two members and one group, a drain of the holder has the same effect as a move. It is safe, because a drained node
keeps its addresses until another node takes them. The daemon runs all steps, so an interrupted command leaves no drain.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING

from anyio import Lock, current_time, fail_after, move_on_after, sleep

from kubevip._contract.fitness import FitnessScale
from kubevip._contract.toolbox.background import in_background
from kubevip.errors import ControlError, KubevipError
from kubevip.status import list_some, read_status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping

    from kubevip._contract.desired import Placement
    from kubevip._runtime.context import Observers
    from kubevip.status import Status
    from kubevip_daemon._process.node_drain import NodeDrain

logger = logging.getLogger("kubevip.app")

#: How long the target may take to win the election. VRRP repeats a lost offer after five intervals.
ELECT_SECONDS = 10.0
#: How long the whole move may take. With `UNDO_SECONDS`, it fits into the time of one request.
MOVE_SECONDS = 40.0
UNDO_SECONDS = 10.0
POLL_SECONDS = 0.2


class UnfitError(ControlError):
    """The target is less fit than the holder, and nothing else prevents the move."""


class PairMove:
    """Moves the only group of two members. `status` makes this node's status."""

    def __init__(
        self,
        node: str,
        status: Callable[[], Awaitable[Mapping[str, object]]],
        node_drain: NodeDrain,
        observers: Observers,
    ) -> None:
        self._node = node
        self._status = status
        self._node_drain = node_drain
        self._observers = observers
        self._moving = Lock()  # a second move would take the drain of the first for the user's

    async def move(self, group: str, to: str, placement: Placement) -> str:
        """Move `group` to the node `to`, wait until that node has its addresses, and return a report.

        :raises ControlError: when a drain would not have that effect, or the move fails.
        """
        async with self._moving:
            members = await self._read_members(group)
            to = spell_member(to, members)
            if to not in members:
                raise ControlError(f"there is no member {to!r} (members: {', '.join(sorted(members))})")
            target = members.pop(to)
            (other,) = members.values()
            if _holds(target) and not _leads(other):
                return f"{group} is held by {to}"
            obstacle = _find_obstacle(other, target)
            if obstacle:
                raise _refuse(group, obstacle)
            _require_fitness(other, target)
            try:
                await self._drain_until_held(group, other.node, to)
            finally:
                await self._undo_drain(other.node)
        return "\n".join((f"{group} is held by {to}", *_warn_of_fail_back(placement, other.node, to)))

    async def _read_members(self, group: str) -> dict[str, Status]:
        """Return the status of both members. Refuse unless they are a pair whose only group is `group`."""
        peers = await self._observers.ask_peers("status", {})
        if not peers:
            raise _refuse(group, "no other member has joined, or the nodes lack the observer `cluster`")
        if len(peers) > 1:
            raise _refuse(group, f"its election cannot choose among {len(peers) + 1} members")
        ((name, answer),) = peers.items()
        if isinstance(answer, KubevipError):
            raise _refuse(group, f"{name} cannot be asked ({answer})")
        members = {self._node: await _parse(await self._status()), name: await _parse(answer)}
        for status in members.values():
            others = [it.name for it in status.groups if it.name != group]
            if others:
                raise _refuse(group, f"{list_some(others)} would have to move too")
            if not status.groups:
                raise _refuse(group, f"{status.node} does not have the group")
        return members

    async def _drain_until_held(self, group: str, holder: str, to: str) -> None:
        began = current_time()
        with move_on_after(MOVE_SECONDS):
            await self._node_drain.change(holder, undo=False, persist=False, wait=False)
            while not _holds(target := await self._read_member(to)):
                failed = next((vip for vip in target.vips if vip.health.level == "failed"), None)
                if failed:
                    raise ControlError(f"group {group!r}: {to} cannot hold {failed.name}: {failed.health.reason}")
                if not _leads(target) and current_time() > began + ELECT_SECONDS:
                    raise ControlError(
                        f"group {group!r}: {to} has not taken it within {ELECT_SECONDS:g} s; run kubevip status on {to}"
                    )
                await sleep(POLL_SECONDS)
            return
        raise ControlError(
            f"group {group!r}: {to} does not have all addresses after {MOVE_SECONDS:g} s; run kubevip status on {to}"
        )

    async def _read_member(self, node: str) -> Status:
        if node == self._node:
            return await _parse(await self._status())
        answer = (await self._observers.ask_peers("status", {}, node)).get(node)
        if answer is None or isinstance(answer, KubevipError):
            raise ControlError(
                f"{node} cannot be asked any more ({answer or 'no observer is open'}); see kubevip status"
            )
        return await _parse(answer)

    async def _undo_drain(self, node: str) -> None:
        """End the drain, also if the move was cancelled."""
        try:
            with fail_after(UNDO_SECONDS, shield=True):
                await self._node_drain.change(node, undo=True, persist=False, wait=False)
        except (KubevipError, TimeoutError) as error:
            message = f"{node} may still be drained ({str(error) or 'no answer'}); run: kubevip drain --undo {node}"
            logger.warning("%s", message)
            raise ControlError(message) from None


async def _parse(status: object) -> Status:
    """Read a status in a thread, because it may list thousands of addresses."""
    return await in_background(partial(read_status, status))


def spell_member(name: str, members: Collection[str]) -> str:
    """Return the member that `name` stands for, else `name`. A host name may have capitals that its node name lacks."""
    return name if name in members else next((it for it in members if it.lower() == name.lower()), name)


def _warn_of_fail_back(placement: Placement, old: str, new: str) -> list[str]:
    """Return a line for the user if `failBack` may return the group from the holder `new` to `old`."""
    seconds = placement.fail_back_seconds
    preferred = [_shorten(it) for it in placement.prefer[:1]]
    if seconds is None or _shorten(new) in preferred:
        return []
    when = f"to {old} in about {seconds:g} s" if _shorten(old) in preferred else f"if {old} has a higher priority"
    return [f"`failBack` moves it back {when}; to prevent that, run: kubevip drain {old}"]


def _shorten(host_name: str) -> str:
    return host_name.lower().partition(".")[0]


def _find_obstacle(holder: Status, target: Status) -> str:
    """Return why a drain of `holder` would not move the only group to `target`; "" if it would."""
    for status in (target, holder):
        if status.is_drained:
            return f"{status.node} is drained (undo with: kubevip drain --undo {status.node})"
    if _leads(holder) == _leads(target):
        return "both nodes hold it" if _leads(holder) else "no node holds it"
    return ""


def _require_fitness(holder: Status, target: Status) -> None:
    """Raise `UnfitError` if `target` would not take the only group, or would give it back."""
    (group,) = target.groups
    if not group.fitness or group.fitness < min(holder.groups[0].fitness, FitnessScale.SERVES_ALL):
        raise _refuse(group.name, f"{target.node} is unfit ({group.problem or 'a health check fails'})", UnfitError)


def _leads(status: Status) -> bool:
    return any(group.is_leading for group in status.groups)


def _holds(status: Status) -> bool:
    return _leads(status) and all(vip.is_held for vip in status.vips)


def _refuse(group: str, reason: str, error: type[ControlError] = ControlError) -> ControlError:
    return error(f"cannot move group {group!r}: {reason}. To take a node out of service, use kubevip drain")
