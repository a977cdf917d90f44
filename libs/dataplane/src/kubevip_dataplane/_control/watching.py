"""Resolves and checks the backends of one listener, also while the listener only stands by.

A backend that has a check is in one of three states: passed, ill, or unchecked. Only the first gets clients. This
process keeps the states, so they outlive an edit, a tenure, a worker and an upgrade; worker 0 makes the probes.
"""

from __future__ import annotations

import json
from hashlib import sha256
from typing import TYPE_CHECKING

from kubevip_dataplane._backends.differences import encode_update, find_changed
from kubevip_dataplane._control.names import BEING_LOOKED_UP, is_literal
from kubevip_dataplane.options import path_of, wire_check

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

    from kubevip import Backend, BackendCheck
    from kubevip_dataplane._control.workers.pool import WorkerPool
    from kubevip_dataplane._messages import Message
    from kubevip_dataplane.pem import PemFiles

#: The options that say how clients' traffic reaches a backend; its checks go the same way.
_SHARED_WITH_CHECKS = ("proxyProtocol", "backendTls")

#: The settings that say when a backend is asked. A backend that passed before they changed has still passed.
_SCHEDULE = (
    *("intervalSeconds", "retrySeconds", "downSeconds", "timeoutSeconds", "connectSeconds"),
    *("rise", "fall", "closeConnections"),
)


class BackendWatch:
    """Looks up the names of `backends`, and lets a worker run `check` on them, between `enter` and `leave`.

    :param check: None: no backend is checked, and only backends with unknown names are down.
    :param changed: called when `backends`, `down`, `unchecked` or a problem changes by itself.
    """

    def __init__(
        self,
        pool: WorkerPool,
        backends: Sequence[Backend],
        check: BackendCheck | None,
        changed: Callable[[], None],
    ) -> None:
        self.name = pool.new_name()
        self._pool, self._changed = pool, changed
        self._written, self._resolved = tuple(backends), pool.names.resolve(backends)
        self._check = None if check is None else wire_check(check)
        self._question = _question_of(self._check)
        self._running: Message | None = None  # the check that the worker has, with the content of its files
        self._ill: dict[str, str] = {}
        self._answered: set[str] = set()  # the backends that have answered this question, well or badly
        self._checked: set[str] = set()  # the backends that are to be checked
        self._by_key = {str(it): it for it in self._resolved.backends}
        self._used = {key for key, it in self._by_key.items() if it.weight}
        self._wired: dict[str, Message] = {}  # the encoded backends that are still up to date
        self._is_wired = False  # whether these are all, in order
        self._sent: dict[str, Message] = {}  # the backends that the worker checks
        self._is_entered = False
        self.uses_drained = False
        """Whether backends of weight 0 still get some clients, and so are checked, from the next `set_backends` on."""
        self.problem = ""
        """Why no backend can be checked; "" if the checks run."""

    # Calls from its owner

    def enter(self) -> None:
        """Begin the lookups and the checks."""
        self._is_entered = True
        self.set_backends(self._written)
        self._follow_files()

    def leave(self) -> None:
        """End the lookups and the checks; `changed` is not called any more."""
        self._changed, self._is_entered = lambda: None, False
        self._pool.names.forget(self)
        self._pool.files.forget(self)
        self._stop_checks()

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Watch `backends` from now on; backends that stay keep their state."""
        self._written = tuple(backends)
        if self._is_entered:
            self._pool.names.follow(self, backends, self.names_changed)
        self._resolve()

    def set_check(self, check: BackendCheck | None) -> None:
        """Run `check` from now on. If it asks something else, the backends that passed are unchecked until they answer.

        Backends that are down stay down until they pass.
        """
        self.set_wired_check(None if check is None else wire_check(check))

    def set_wired_check(self, wire: Message | None) -> None:
        """Do as `set_check`, for a check that is encoded already."""
        if wire == self._check:
            return
        self._stop_checks()
        self._check, asked, self._question = wire, self._question, _question_of(wire)
        if asked != self._question:
            self._answered.clear()
        self._wired = {}
        self._track()
        if self._is_entered:
            self._follow_files()

    @property
    def backends(self) -> Sequence[Backend]:
        """The backends, one for each address; a name whose addresses are unknown stands for itself."""
        return self._resolved.backends

    @property
    def by_key(self) -> Mapping[str, Backend]:
        """The same backends by `str(backend)`. It is the same object until the backends are set or resolved again."""
        return self._by_key

    @property
    def written(self) -> Sequence[Backend]:
        """The backends as they are configured."""
        return self._written

    def aliases_of(self, backend: Backend) -> Sequence[str]:
        """Return the configured backends, as "HOST:PORT", that one of `backends` stands for."""
        return [*self._resolved.aliases.get(str(backend), ()), *(() if backend.host else (str(backend),))]

    def address(self, backend: Backend) -> str | None:
        """Return the address of one of `backends`, if it is known."""
        return None if str(backend) in self._resolved.unknown else backend.address

    def down(self) -> dict[str, str]:
        """Return why backends are down, by `str(backend)`."""
        return {**self._ill, **self._resolved.unknown}

    def unchecked(self) -> Collection[str]:
        """Return the backends whose first check or first lookup is under way, as `str(backend)`. They get no client."""
        asked = {key for key, reason in self._resolved.unknown.items() if reason == BEING_LOOKED_UP}
        return asked | (self._checked - self._answered - self._ill.keys())

    def is_still_named(self, backend: Backend) -> bool:
        """Return whether a former one of `backends` has only left the answer for a name that is still configured.

        Its connections go on, while those of a removed backend end after the drain.
        """
        return any(it.address == backend.host and it.port == backend.port for it in self._written)

    def failed(self) -> Collection[str]:
        """Return the backends that have failed the check or have no address; none without a check."""
        return self.down().keys() - self.unchecked() if self._check is not None else ()

    def is_dark(self) -> bool:
        """Return whether there is a check, and each backend that may get clients has failed it or has no address."""
        if self._check is None or len(self._ill) + len(self._resolved.unknown) < len(self._used):
            return False
        return self._used.issubset(self.failed())

    def find_warning(self) -> str:
        """Return a fault that takes no backend out at once: a name that is gone, or a broken file of the check."""
        return self._pool.files.find_problem(self._files()) or self._pool.names.find_problem(self._written)

    def wire_backends(self) -> Mapping[str, Message]:
        """Encode the backends for a listener in a worker, by key. A result of a check replaces one entry."""
        if not self._is_wired:
            self._wired = {key: self._wired.get(key) or self._wire_for_clients(key) for key in self._by_key}
            self._is_wired = True
        return self._wired

    # Calls from the pool

    def opening(self, index: int) -> tuple[Message] | None:
        """Return the message that starts the checks in worker 0."""
        if index or self._running is None:
            return None
        self._sent = self._wire_checked({})
        return ({"do": "watch", "id": self.name, "backends": [*self._sent.values()], "check": self._running},)

    def handle_message(self, index: int, message: Message) -> None:
        """Handle a message from the worker."""
        if message["do"] == "checked":
            self._record(message["found"])
            self.problem = str(message["problem"])
            self._changed()

    def lost(self, index: int, reason: str) -> None:
        """Keep the last results: another worker is about to run the checks."""

    def describe(self) -> Message | None:
        """Return the results for the next version, as a listener without a port: it has only to be closed."""
        found = {key: self._ill.get(key, "") for key in self._answered}
        closed: Message = {"id": self.name, "address": None, "port": None, "drain": 0.0, "sockets": [], "workers": [0]}
        return closed | {"question": self._question, "found": found}

    def names(self) -> Iterator[str]:
        """Return the host names whose addresses are needed."""
        return (backend.address for backend in self._written if not is_literal(backend.address))

    def names_changed(self) -> None:
        """Use the addresses that are known now."""
        self._resolve()
        self._changed()

    # The checks

    def _resolve(self) -> None:
        before, self._resolved = self._resolved, self._pool.names.resolve(self._written)
        known, self._by_key = self._by_key, {str(it): it for it in self._resolved.backends}
        self._used = {key for key, it in self._by_key.items() if it.weight}
        changed = find_changed(known, self._by_key)
        changed |= find_changed(before.unknown, self._resolved.unknown)
        changed |= find_changed(before.aliases, self._resolved.aliases)
        for key in changed | (self._by_key.keys() - self._used):  # `uses_drained` may have changed, too
            self._wired.pop(key, None)
        self._track()
        if self._running is not None:
            sent = self._sent
            self._sent = self._wire_checked({key: wire for key, wire in sent.items() if key not in changed})
            if (update := encode_update(sent, self._sent)) is not None:
                self._pool.workers[0].send({"do": "update", "id": self.name, "drain": 0.0, **update})

    def _track(self) -> None:
        """Forget the results of backends that are no longer checked, and inherit those of the previous version."""
        before, self._is_wired = self._checked, False
        used = () if self._check is None else self._by_key if self.uses_drained else self._used
        self._checked = {key for key in used if self._by_key[key].is_checked} - self._resolved.unknown.keys()
        self._answered &= self._checked
        self._ill = {key: reason for key, reason in self._ill.items() if key in self._checked}
        inherited = self._pool.predecessors.results(self._question)
        self._record({key: reason for key, reason in inherited.items() if key not in before})

    def _record(self, found: Mapping[str, str]) -> None:
        for key in found.keys() & self._checked:
            self._answered.add(key)
            if found[key]:
                self._ill[key] = str(found[key])
            else:
                self._ill.pop(key, None)
            if key in self._wired:
                self._wired[key] = self._wire_for_clients(key)

    def _files(self) -> list[PemFiles]:
        check: Message = self._check or {}
        tls: Message = check.get("backendTls") or {}
        named = ([check["caFile"]] if check.get("caFile") else None, tls.get("certificate"))
        return [tuple(files) for files in named if files]

    def _follow_files(self) -> None:
        self._pool.files.follow(self, self._files(), self._on_files)
        self._start_checks()

    def _on_files(self) -> None:
        self._start_checks()
        self._changed()

    def _start_checks(self) -> None:
        """Give the worker the check as soon as its files are read, and again when they have changed."""
        if self._check is None or not self._pool.files.has_read(self._files()):
            return
        if (check := self._check | {"pem": self._pool.files.contents(self._files())}) != self._running:
            self._stop_checks()
            self.name, self._running = self._pool.new_name(), check  # so late results of the old check are ignored
            self._pool.admit(self)

    def _stop_checks(self) -> None:
        if self._running is not None:
            self._running, self.problem = None, ""
            self._pool.forget(self)
            self._pool.workers[0].send({"do": "close", "id": self.name, "drain": 0.0})

    def _wire_checked(self, unchanged: Mapping[str, Message]) -> dict[str, Message]:
        """Encode the backends for the checks, by key. The worker knows the newest results of the `unchanged` itself."""
        return {
            key: unchanged.get(key) or self._wire(key) | {"weight": 1, "isUnchecked": key not in self._answered}
            for key in self._by_key
            if key in self._checked
        }

    def _wire_for_clients(self, key: str) -> Message:
        """Encode a backend for a listener. One that may get no clients yet has the weight 0."""
        wire, unknown = self._wire(key), self._resolved.unknown.get(key)
        has_result = key in self._answered or key in self._ill
        is_unchecked = unknown == BEING_LOOKED_UP or (key in self._checked and not has_result)
        if wire["weight"] and is_unchecked:
            wire |= {"weight": 0, "isUnchecked": True}
        elif unknown is not None:
            wire["weight"] = 0
        elif not wire["weight"] and self.uses_drained and not is_unchecked:
            wire["isDrained"] = True
        return wire

    def _wire(self, key: str) -> Message:
        backend = self._by_key[key]
        return {
            "key": key,
            "host": backend.address,
            "port": backend.port,
            "weight": backend.weight,
            "name": backend.host or backend.address,
            "aliases": self._resolved.aliases.get(key, ()),
            "path": path_of(backend),
            "isBackup": backend.is_backup,
            "closesWhenDown": self._check is not None and self._check["closeConnections"],
            "illness": self._ill.get(key, ""),
            "isEncrypted": backend.url is not None and backend.url.lower().startswith("https://"),
        }


def like_traffic(check: Message | None, options: Message) -> Message | None:
    """Add to an encoded check the options by which it reaches a backend as the clients' traffic does."""
    return None if check is None else check | {key: options.get(key) for key in _SHARED_WITH_CHECKS}


def _question_of(check: Message | None) -> str:
    """Name the question of a check, without giving away the password that it may send."""
    if check is None:
        return ""
    asked = {key: value for key, value in check.items() if key not in _SCHEDULE and value is not None}
    return sha256(json.dumps(asked, sort_keys=True).encode()).hexdigest()[:16]
