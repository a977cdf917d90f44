"""Where the backends of one listener are, and which of them are ill: for proxies that relay outside of the workers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_dataplane._control.names import is_literal
from kubevip_dataplane._control.serving import wire_backend, wire_check

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from kubevip import Backend, BackendCheck
    from kubevip_dataplane._control.workers.pool import WorkerPool
    from kubevip_dataplane._messages import Message


class BackendWatch:
    """Looks up the names of `backends`, and has a worker ask them what `check` says, between `enter` and `leave`.

    :param check: None: nobody is asked, and only those whose names are unknown are down.
    :param changed: called when `down` or `address` return something else.
    """

    def __init__(
        self,
        pool: WorkerPool,
        backends: Sequence[Backend],
        check: BackendCheck | None,
        changed: Callable[[], None],
    ) -> None:
        self.name = pool.new_name()
        self._pool, self._backends, self._check, self._changed = pool, tuple(backends), check, changed
        self._ill: Mapping[str, str] = {}
        self.problem = ""
        """Why nobody is asked."""

    # Calls from its owner

    def enter(self) -> None:
        """Begin."""
        self._pool.names.add(self)
        if self._check is not None:
            self._pool.admit(self)

    def leave(self) -> None:
        """End; nothing is said any more."""
        self._changed = _ignore
        self._pool.names.discard(self)
        self._pool.forget(self)
        if self._check is not None:
            self._pool.workers[0].send({"do": "close", "id": self.name, "drain": 0.0})

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Watch `backends` from now on; backends that stay keep their state."""
        self._backends = tuple(backends)
        self._pool.names.add(self)
        self._send_backends()

    def address(self, backend: Backend) -> str | None:
        """Return the address of `backend`, if it is known."""
        return backend.address if is_literal(backend.address) else self._pool.names.address(backend.address)

    def down(self) -> dict[str, str]:
        """Return why backends are down, by `str(backend)`."""
        unknown = {
            str(backend): self._pool.names.problem(backend.address)
            for backend in self._backends
            if self.address(backend) is None
        }
        return {**self._ill, **unknown}

    # Calls from the pool

    def opening(self, index: int) -> tuple[Message] | None:
        """Return what has worker 0 ask."""
        if index or self._check is None:
            return None
        backends, check = list(self._wire()), wire_check(self._check)
        return ({"do": "watch", "id": self.name, "backends": backends, "check": check},)

    def handle_message(self, index: int, message: Message) -> None:
        """Deal with what the worker says."""
        if message["do"] == "checked":
            self._ill = {str(key): str(reason) for key, reason in message["down"].items()}
            self.problem = str(message["problem"])
            self._changed()

    def lost(self, index: int, reason: str) -> None:
        """Go on with what is known: another worker is about to ask."""

    def describe(self) -> Message | None:
        """Return nothing: the next version checks the backends anew."""
        return None

    def names(self) -> Iterator[str]:
        """Return the names whose addresses are needed."""
        return (backend.address for backend in self._backends if not is_literal(backend.address))

    def names_changed(self) -> None:
        """Use the addresses that are known now."""
        self._send_backends()
        self._changed()

    def _wire(self) -> Iterator[Message]:
        for backend in self._backends:
            if (host := self.address(backend)) is not None:
                yield wire_backend(backend, host, self._ill.get(str(backend), ""))

    def _send_backends(self) -> None:
        if self._check is not None:
            message = {"do": "backends", "id": self.name, "drain": 0.0, "backends": list(self._wire())}
            self._pool.workers[0].send(message)


def _ignore() -> None:
    """Nobody is to be told any more."""
