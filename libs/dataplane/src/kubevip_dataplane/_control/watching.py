"""Resolves and checks the backends of one listener, for proxies that relay outside of the workers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_dataplane._control.names import is_literal
from kubevip_dataplane._control.serving import wire_backends, wire_check

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from kubevip import Backend, BackendCheck
    from kubevip_dataplane._control.workers.pool import WorkerPool
    from kubevip_dataplane._messages import Message


class BackendWatch:
    """Looks up the names of `backends`, and lets a worker run `check` on them, between `enter` and `leave`.

    :param check: None: no backend is checked, and only backends with unknown names are down.
    :param changed: called when the result of `down` or `backends` changes.
    """

    def __init__(
        self,
        pool: WorkerPool,
        backends: Sequence[Backend],
        check: BackendCheck | None,
        changed: Callable[[], None],
    ) -> None:
        self.name = pool.new_name()
        self._pool, self._written, self._check, self._changed = pool, tuple(backends), check, changed
        self._resolved = pool.names.resolve(backends)
        self._ill: Mapping[str, str] = {}
        self.problem = ""
        """Why no backend is checked; "" if the checks run."""

    # Calls from its owner

    def enter(self) -> None:
        """Begin the lookups and the checks."""
        self._pool.names.follow(self, self._written, self.names_changed)
        if self._check is not None:
            self._pool.admit(self)

    def leave(self) -> None:
        """End the lookups and the checks; `changed` is not called any more."""
        self._changed = lambda: None
        self._pool.names.forget(self)
        self._pool.forget(self)
        if self._check is not None:
            self._pool.workers[0].send({"do": "close", "id": self.name, "drain": 0.0})

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Watch `backends` from now on; backends that stay keep their state."""
        self._written = tuple(backends)
        self._pool.names.follow(self, backends, self.names_changed)
        self._resolve()

    @property
    def backends(self) -> Sequence[Backend]:
        """The backends, one for each address; a name whose addresses are unknown stands for itself."""
        return self._resolved.backends

    def address(self, backend: Backend) -> str | None:
        """Return the address of one of `backends`, if it is known."""
        return None if str(backend) in self._resolved.unknown else backend.address

    def down(self) -> dict[str, str]:
        """Return why backends are down, by `str(backend)`."""
        return {**self._ill, **self._resolved.unknown}

    # Calls from the pool

    def opening(self, index: int) -> tuple[Message] | None:
        """Return the message that starts the checks in worker 0."""
        if index or self._check is None:
            return None
        backends, check = wire_backends(self._resolved, self._ill), wire_check(self._check)
        return ({"do": "watch", "id": self.name, "backends": backends, "check": check},)

    def handle_message(self, index: int, message: Message) -> None:
        """Handle a message from the worker."""
        if message["do"] == "checked":
            self._ill = {str(key): str(reason) for key, reason in message["down"].items()}
            self.problem = str(message["problem"])
            self._changed()

    def lost(self, index: int, reason: str) -> None:
        """Keep the last results: another worker is about to run the checks."""

    def describe(self) -> Message | None:
        """Return nothing: the next version checks the backends anew."""
        return None

    def names(self) -> Iterator[str]:
        """Return the host names whose addresses are needed."""
        return (backend.address for backend in self._written if not is_literal(backend.address))

    def names_changed(self) -> None:
        """Use the addresses that are known now."""
        self._resolve()
        self._changed()

    def _resolve(self) -> None:
        self._resolved = self._pool.names.resolve(self._written)
        if self._check is not None:
            backends = wire_backends(self._resolved, self._ill)
            self._pool.workers[0].send({"do": "backends", "id": self.name, "drain": 0.0, "backends": backends})
