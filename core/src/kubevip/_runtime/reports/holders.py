"""Runs the `HolderState` of each group, and hands out the records of groups that change together as one list."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from anyio import Event, current_time, move_on_at, sleep_until

from kubevip._contract.toolbox.sizes import CHEAP_PER_TURN
from kubevip._contract.toolbox.turns import in_turns
from kubevip._runtime.reports.holder_state import HolderState

if TYPE_CHECKING:
    from kubevip._runtime.reports.holder_state import Address
    from kubevip._runtime.reports.moves import Elected, Move, Vacancy

#: The groups are reviewed when nothing has changed for QUIET_SECONDS, or after MAX_SECONDS.
QUIET_SECONDS = 0.15
MAX_SECONDS = 3.0


class Holders:
    """The holder of each group, as `node` sees it."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._groups: dict[str, HolderState] = {}
        self._unsettled: dict[str, HolderState] = {}  # the groups that need a review
        self._records: list[Move | Vacancy] = []
        self._review_at = math.inf
        self._changed_at = -math.inf
        self._changed = Event()

    def note_elected(self, group: str, elected: Elected) -> None:
        """Note that the election names another holder, or none."""
        self._change(group).note_elected(elected, current_time())

    def note_up(self, group: str) -> HolderState:
        """Note that an address of the group has come up on this node."""
        state = self._change(group)
        state.update_state(current_time(), is_up_here=True)
        return state

    def set_address(self, group: str, address: Address, down_reason: str) -> None:
        """Record why an address is known to be down; "" if it is not."""
        state = self._groups.get(group)
        if state is not None and address in state.addresses and state.down.get(address, "") == down_reason:
            return
        state = self._change(group)
        state.addresses.add(address)
        state.down.pop(address, None)
        if down_reason:
            state.down[address] = down_reason
        state.update_state(current_time())

    def remove_address(self, group: str, address: Address) -> None:
        """Note that an address has left its group."""
        state = self._change(group)
        state.addresses.discard(address)
        state.down.pop(address, None)

    def end_candidacy(self, group: str) -> None:
        """Forget the holders of a group."""
        before = self._groups.pop(group, None)
        if before is not None:
            self._confirm_if_own(before)
            state = self._change(group)
            state.addresses = before.addresses
            state.down = before.down

    async def wait_for_records(self) -> list[Move | Vacancy]:
        """Review the groups until there are records, and return those. A cancellation loses none."""
        while not self._records:
            with move_on_at(self._review_at):
                await self._changed.wait()
            began = current_time()
            while (quiet_at := min(max(began, self._changed_at) + QUIET_SECONDS, began + MAX_SECONDS)) > current_time():
                await sleep_until(quiet_at)
            self._changed = Event()
            await self._review()
        return self._take_records()

    def finish(self) -> list[Move | Vacancy]:
        """Return the last records of a node that stops."""
        for state in self._unsettled.values():
            self._confirm_if_own(state)
        return self._take_records()

    async def _review(self) -> None:
        # A node asks for one address at a time, so the answer of one group confirms all groups that move with it.
        groups = tuple(self._unsettled)
        states = in_turns(tuple(self._unsettled.values()), CHEAP_PER_TURN)
        now = current_time()
        proven = {state.unconfirmed async for state in states if state.has_proof(now)}
        self._review_at = math.inf
        async for group in in_turns(groups, CHEAP_PER_TURN):
            state = self._unsettled.pop(group)
            if state.elected is None:
                if not state.addresses:
                    del self._groups[group]
                continue
            if state.unconfirmed in proven:
                state.confirm(now)
            review_at = state.review(now)
            if review_at < math.inf:
                self._unsettled[group] = state
                self._review_at = min(self._review_at, review_at)

    def _change(self, group: str) -> HolderState:
        """Return the state of a group, and plan its review."""
        if group not in self._groups:
            self._groups[group] = HolderState(self._node, group, self._records.append)
        self._unsettled[group] = self._groups[group]
        self._changed_at = current_time()
        self._changed.set()
        return self._groups[group]

    def _confirm_if_own(self, state: HolderState) -> None:
        if state.holder == self._node:
            state.confirm(current_time())

    def _take_records(self) -> list[Move | Vacancy]:
        records = self._records.copy()
        self._records.clear()
        return records
