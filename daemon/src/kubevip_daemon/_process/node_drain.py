"""The daemon's side of `kubevip drain`: drains this node or another member, and says where the addresses went."""

from __future__ import annotations

import logging
import os
from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING

from anyio import current_time, sleep, to_thread

from kubevip._contract.toolbox.background import in_background
from kubevip._contract.toolbox.sizes import CHEAP_PER_TURN
from kubevip._contract.toolbox.turns import in_turns
from kubevip.errors import ControlError, KubevipError
from kubevip.status import list_some
from kubevip_keeper._state.files import save_file

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping
    from pathlib import Path

    from kubevip._contract.snapshot import Snapshot
    from kubevip._runtime.context import Observers
    from kubevip._runtime.reconciler import Reconciler
    from kubevip._runtime.status_store import StatusStore

logger = logging.getLogger("kubevip.app")

#: How long the command waits for other nodes to take the addresses.
MOVE_SECONDS = 5.0
POLL_SECONDS = 0.2


class NodeDrain:
    """Drains nodes. A drain that is to outlast a restart is an empty file in the state directory."""

    def __init__(self, state_dir: Path, reconciler: Reconciler, store: StatusStore, observers: Observers) -> None:
        self._path = state_dir / "drained"
        self._reconciler = reconciler
        self._store = store
        self._observers = observers
        self._is_saved = os.path.exists(self._path)

    def restore(self) -> None:
        """Drain this node if it was drained with `--persist`. Call this before any election starts."""
        if self._is_saved:
            logger.warning("this node is still drained; undo with: kubevip drain --undo")
            self._reconciler.drain()

    async def change(self, node: str | None, *, undo: bool, persist: bool, wait: bool) -> str:
        """Drain `node` or undo that, and return a report. None stands for this node.

        :param wait: wait until the addresses have moved, and name their new holders.
        :raises ControlError: when the node cannot be asked, or cannot save the drain.
        """
        own = self._store.node
        if node is not None and node != own:
            return await self._ask(node, {"undo": undo, "persist": persist})
        is_kept = not undo and (persist or self._is_saved)
        if is_kept != self._is_saved:  # an ordinary drain has to work with a broken disk
            await self._save(is_drained=is_kept)
        held = await self._find_held()
        self._reconciler.drain(undo=undo)
        if undo:
            return f"{own} is no longer drained, and can hold addresses again"
        until = "also after a restart" if is_kept else "until kubevip restarts there"
        moves = await self._describe_moves(held) if wait else []
        return "\n".join([f"{own} is drained, {until}; undo with: kubevip drain --undo {own}", *moves])

    async def _ask(self, node: str, args: Mapping[str, object]) -> str:
        answer = (await self._observers.ask_peers("drain", args, node)).get(node)
        if answer is None:
            raise ControlError(
                f"this node is {self._store.node}, and cannot ask {node!r}: run `kubevip drain` there, or add "
                "`observers: {cluster: {}}` to the configuration of all members"
            )
        if isinstance(answer, KubevipError):
            raise ControlError(f"{node}: {answer}")
        return str(answer)

    async def _save(self, *, is_drained: bool) -> None:
        try:
            if is_drained:
                await to_thread.run_sync(save_file, self._path, b"", abandon_on_cancel=True)
            else:
                await to_thread.run_sync(partial(self._path.unlink, missing_ok=True), abandon_on_cancel=True)
        except OSError as error:
            raise ControlError(f"{self._path}: {error.strerror}; nothing was changed") from None
        self._is_saved = is_drained

    async def _find_held(self) -> set[str]:
        return {vip.name async for vip in in_turns(self._store.vips.now.values(), CHEAP_PER_TURN) if vip.is_held}

    async def _describe_moves(self, held: Collection[str]) -> list[str]:
        """Wait until the addresses `held` have other holders. Return a line for each holder."""
        own = self._store.node
        if not held:
            return ["it held no address"]
        deadline = current_time() + MOVE_SECONDS
        while True:
            await sleep(POLL_SECONDS)
            by_holder = await in_background(partial(_group_by_holder, await self._store.take_snapshot(), held))
            if by_holder.keys().isdisjoint((own, None)) or current_time() >= deadline:
                break
        outcomes = {
            own: f"still on {own}, because no other node has taken over within {MOVE_SECONDS:g} s; see kubevip status",
            None: "withdrawn, and no other holder is known yet; see kubevip status",
            "": "withdrawn; every other fit node holds it too",
        }
        return [f"{list_some(names)}: {outcomes.get(to, f'moved to {to}')}" for to, names in by_holder.items()]


def _group_by_holder(snapshot: Snapshot, names: Collection[str]) -> Mapping[str | None, list[str]]:
    """Return the addresses of these virtual IPs by holder. "" stands for the many holders of an anycast group."""
    shared = {group.name for group in snapshot.groups if group.has_many_holders}
    by_holder = defaultdict["str | None", list[str]](list)
    for vip in snapshot.vips:
        if vip.name in names:
            is_left_to_others = vip.group in shared and not vip.is_held
            by_holder["" if is_left_to_others else vip.holder].append(str(vip.address))
    return by_holder
