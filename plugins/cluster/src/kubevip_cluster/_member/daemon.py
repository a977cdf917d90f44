"""Lets the observer send requests to its own daemon, which validates and logs them like those of a command."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import CapacityLimiter, to_thread

from kubevip.control import Client

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip_cluster._channel.connection import Message

MAX_REQUESTS = 4


class Daemon:
    """A client of the control socket in `state_dir` that does not block the event loop."""

    def __init__(self, state_dir: Path) -> None:
        self._client = Client(state_dir)
        self._threads = CapacityLimiter(MAX_REQUESTS)

    async def request(self, verb: str, args: Message | None = None, target: tuple[str, str] | None = None) -> Message:
        """Return the daemon's answer under the key "answer".

        :raises KubevipError: as `Client.request`.
        """
        answer = await to_thread.run_sync(
            self._client.request, verb, args, target, abandon_on_cancel=True, limiter=self._threads
        )
        return {"answer": answer}
