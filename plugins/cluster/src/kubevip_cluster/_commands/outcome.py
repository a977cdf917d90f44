"""Waits for the effects of `kubevip apply`, and decides whether the command has failed.

The command fails only for an address or a listener that was not down before, so that an unrelated fault breaks no
script. It saves those that it has failed for, because a retry or a wrong repair has to fail too.

With `whenUnfit: withdraw`, the file itself asks that an address is down while its check fails. That is a failure only
if the change has taken a working address down, as a mistyped check does, and never for a later edit of something else.
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import TYPE_CHECKING

import anyio

from kubevip import save_file
from kubevip.errors import ControlError
from kubevip.status import items, list_some, read_status
from kubevip_cluster._channel.connection import decode, encode
from kubevip_cluster._commands.members import list_members
from kubevip_cluster._commands.sessions import IncompleteError, list_names, merge_lines, read_statuses
from kubevip_cluster._versions import effects
from kubevip_cluster._versions.store import STATE_NAME

if TYPE_CHECKING:
    from collections.abc import Set

    from kubevip.control import Client
    from kubevip_cluster._versions.effects import Statuses, TakenPorts

MAX_LINES = 50
#: After the commit, the first checks of backends and the comparison of the members' files take this long.
SETTLE_SECONDS = 1.5
#: The command waits this long for the next address or listener to come up.
UP_SECONDS = 15.0
POLL_SECONDS = 0.5


class Outcome:
    """Compares the members' statuses with those from `before` the change, when they ran `version`.

    :param unedited_groups: the groups whose settings the change leaves alone; None for a retry.
    """

    def __init__(self, client: Client, before: Statuses, version: int, unedited_groups: Set[str] | None) -> None:
        self._client = client
        self._before = before
        self._after = before
        self._file = client.path.parent / STATE_NAME / "failed.json"
        failed = self._read_saved(version, "down")
        self._unrepaired = failed | self._read_saved(version, "unrepaired")  # also from before an unrelated edit
        self._unrelated = effects.list_down(before) - self._unrepaired
        if unedited_groups is not None:
            failed = self._unrepaired - effects.list_following_checks(before, unedited_groups)
        self._must_not_withdraw = effects.list_held(before) | failed

    async def wait(self, check_seconds: float, taken: TakenPorts) -> None:
        """Wait until all is up that was not down before, and print the new problems apart from the `taken` ports."""
        await anyio.sleep(SETTLE_SECONDS + min(check_seconds, UP_SECONDS))
        fewest = math.inf
        deadline = math.inf
        while True:
            self._after = await self._read_statuses()
            failed = self._list_failed()
            if len(failed) < fewest:  # thousands of addresses take their time
                fewest = len(failed)
                deadline = anyio.current_time() + UP_SECONDS
            silent = sorted(self._before.keys() - self._after.keys())  # an edit of the observer restarts it
            if not (failed or silent) or anyio.current_time() >= deadline:
                break
            await anyio.sleep(POLL_SECONDS)
        silences = {name: ["it has stopped answering: see `kubevip status` there"] for name in silent}
        problems = merge_lines({**effects.list_new_problems(self._before, self._after, taken), **silences})
        if problems:
            print("New problems:\n    " + list_some(problems, MAX_LINES, separator="\n    "), flush=True)

    def check(self, version: int, advice: str = " See `kubevip status`.") -> None:
        """Raise an `IncompleteError` if an address or a listener of this version has not come up."""
        failed = self._list_failed()
        down = effects.list_down(self._after)
        saved = {"version": version, "down": failed, "unrepaired": sorted(self._unrepaired & down)}
        with suppress(OSError):  # only the exit status of a retry depends on the file
            save_file(self._file, encode(saved))
        if failed:
            raise IncompleteError(f"the change is in effect, but {list_names(failed)} did not come up.{advice}")
        if down:
            print(f"Still down: {list_names(sorted(down))}. See `kubevip status`.")

    def _list_failed(self) -> list[str]:
        intended = effects.list_withdrawn(self._after) - self._must_not_withdraw
        return sorted(effects.list_down(self._after) - self._unrelated - intended)

    def _read_saved(self, version: int, key: str) -> set[str]:
        """Return a list of addresses and listeners that `check` has saved for that version."""
        with suppress(OSError, ValueError):
            saved = decode(self._file.read_bytes())
            if saved.get("version") == version:
                return set(map(str, items(saved, key)))
        return set()

    async def _read_statuses(self) -> Statuses:
        """Ask the daemon for the endpoints first, because the change may have moved or closed the channel."""
        try:
            members = list_members(self._client)
        except ControlError:
            status = read_status(self._client.request("status"))
            return {status.node: status}
        peers = {name: endpoint for name, endpoint in members.peers.items() if name in self._before}
        return dict(sorted({members.own.name: members.status, **await read_statuses(peers, members.pki)}.items()))
