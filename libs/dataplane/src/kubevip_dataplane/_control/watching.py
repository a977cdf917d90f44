"""Resolves and checks the backends of one listener (a load balancer on one address), also on a standby node.

A backend with a health check is healthy, unhealthy or unchecked. Only healthy backends get clients. The first worker
process runs the probes, but the control process keeps the states, so that they survive an edit, a failover, a worker
crash and an upgrade. A *key* is the text that identifies a backend. The `wire` methods encode backends as JSON for the
workers.

`BackendWatch` has its backends in four forms. Each form is derived from those above it:

1. Configuration: `_configured` has the backends as they are written, perhaps by host name.
2. Addresses: `_resolved` has one backend for each address. `_by_key` indexes these backends, `_used` has the keys of
   those with a weight, and `_checked` has the keys of those that the health check probes.
3. Results, only for keys in `_checked`: `_answered` has those with a result of the current check, and `_unhealthy` has
   those whose last result was a failure. After the check has changed, a key can be in `_unhealthy` alone.
4. Messages: `_encoded` caches the backends for the listener, and `_sent` has those that the checking worker was given.

The pool of workers treats a watch like a listener. It calls `opening` for the message that starts the checks in a
worker, and `describe` for the state that the next version of kubevip inherits in an upgrade.
"""

from __future__ import annotations

import json
from hashlib import sha256
from typing import TYPE_CHECKING

from kubevip_dataplane._backends.differences import encode_update, find_changed
from kubevip_dataplane._control.loops import mark_loops
from kubevip_dataplane.options import path_of, wire_check
from kubevip_keeper.host_names import is_ip_address

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

    from kubevip import Backend, BackendCheck, Listener
    from kubevip_dataplane._control.names import Resolved
    from kubevip_dataplane._control.workers.pool import WorkerPool
    from kubevip_dataplane._messages import Message
    from kubevip_dataplane.paths import Flow
    from kubevip_dataplane.pem import PemFiles

#: The options that control how client traffic reaches a backend. Health checks use them too.
_SHARED_WITH_CHECKS = ("proxyProtocol", "backendTls", "sourceAddress")

#: The settings that only control the timing of a check. Changing them does not invalidate earlier results.
_SCHEDULE = (
    *("intervalSeconds", "retrySeconds", "downSeconds", "timeoutSeconds", "connectSeconds"),
    *("rise", "fall", "closeConnections"),
)


class BackendWatch:
    """Resolves the names of `backends`, and has a worker run `check` on them, between `enter` and `leave`.

    :param check: None: no backend is checked, and only backends with unknown names, and loops, are down.
    :param changed: called when `backends`, `down`, `unchecked` or a problem changes without a call from the owner.
    """

    def __init__(
        self,
        pool: WorkerPool,
        backends: Sequence[Backend],
        check: BackendCheck | None,
        changed: Callable[[], None],
    ) -> None:
        self.name = pool.new_name()
        self._pool = pool
        self._changed = changed
        self._configured = tuple(backends)
        self._resolved = pool.names.resolve(backends)
        self._check = None if check is None else wire_check(check)
        self._fingerprint = _fingerprint_of(self._check)  # results stay valid while this hash stays the same
        self._running: Message | None = None  # the check that the worker has, with the content of its files
        self._unhealthy: dict[str, str] = {}  # by key: why the backend failed the check
        self._answered: set[str] = set()  # the backends with a result for this check, good or bad
        self._checked: set[str] = set()  # the backends that are to be checked
        self._by_key = {str(it): it for it in self._resolved.backends}
        self._used = {key for key, it in self._by_key.items() if it.weight}  # the backends with a weight
        self._encoded: dict[str, Message] = {}  # the encoded backends that are still up to date
        self._is_encoded = False  # whether `_encoded` has all backends, in order
        self._sent: dict[str, Message] = {}  # the backends that the worker checks
        self._is_entered = False
        self.uses_drained = False
        """Whether backends of weight 0 still have clients, such as sticky ones, and are checked. Applies from the
        next `set_backends`."""
        self.problem = ""
        """Why no backend can be checked; "" if the checks run."""
        self.unconfirmed: Collection[str] = ()
        """The backends that are up, but perhaps only by the times of the checks; see `Checker.list_unconfirmed`."""

    # Calls from its owner

    def enter(self) -> None:
        """Begin the lookups and the checks."""
        self._is_entered = True
        self.set_backends(self._configured)
        self._follow_files()

    def leave(self) -> None:
        """End the lookups and the checks; `changed` is not called any more."""
        self._changed = lambda: None
        self._is_entered = False
        self._pool.names.forget(self)
        self._pool.loops.forget(self)
        self._pool.files.forget(self)
        self._stop_checks()

    def exclude_loops(self, listener: Listener, may_loop: Collection[str] = (), flows: Sequence[Flow] = ()) -> None:
        """Count the backends that lead to `listener` itself as down. Applies from the next `set_backends`.

        :param may_loop: the configured backends, as "HOST:PORT", whose requests take another route the second time.
        :param flows: the routes of `listener`, for finding the loops through other load balancers.
        """
        self._pool.loops.follow(self, listener, self.names_changed, frozenset(may_loop), flows)

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Watch `backends` from now on; backends that stay keep their state."""
        self._configured = tuple(backends)
        if self._is_entered:
            self._pool.names.follow(self, backends, self.names_changed)
        self._resolve()

    def set_check(self, check: BackendCheck | None, source_address: str | None = None) -> None:
        """Run `check` from now on. If it tests something else, healthy backends are unchecked until their next result.

        Backends that are down stay down until they pass.
        """
        source = {"sourceAddress": source_address} if source_address else {}
        self.set_wired_check(None if check is None else wire_check(check) | source)

    def set_wired_check(self, wire: Message | None) -> None:
        """Like `set_check`, but for a check that is already encoded."""
        if wire == self._check:
            return
        self._stop_checks()
        previous_fingerprint = self._fingerprint
        self._check = wire
        self._fingerprint = _fingerprint_of(wire)
        if previous_fingerprint != self._fingerprint:
            self._answered.clear()
        self._encoded = {}
        self._update_checked()
        if self._is_entered:
            self._follow_files()

    @property
    def backends(self) -> Sequence[Backend]:
        """The backends, one for each address. A name whose addresses are unknown appears unresolved."""
        return self._resolved.backends

    @property
    def by_key(self) -> Mapping[str, Backend]:
        """The same backends by `str(backend)`. It is the same object until the backends are set or resolved again."""
        return self._by_key

    @property
    def written(self) -> Sequence[Backend]:
        """The backends as they are configured."""
        return self._configured

    @property
    def loops(self) -> frozenset[str]:
        """The keys of the backends that are down because they are the listener itself.

        They must not lower the node's fitness: a listener on all addresses has such a backend only while its node holds
        the virtual IP, so the address would move for ever.
        """
        return self._resolved.loops

    def aliases_of(self, backend: Backend) -> Sequence[str]:
        """Return the configured backends, as "HOST:PORT", that one of `backends` stands for."""
        return [*self._resolved.aliases.get(str(backend), ()), *(() if backend.host else (str(backend),))]

    def address(self, backend: Backend) -> str | None:
        """Return the address of one of `backends`, if it is known."""
        return None if str(backend) in self._resolved.unknown else backend.address

    def down(self) -> dict[str, str]:
        """Return why backends are down, by `str(backend)`."""
        return {**self._unhealthy, **self._resolved.unknown}

    def unchecked(self) -> Collection[str]:
        """Return the backends whose first check or first lookup is under way, as `str(backend)`. They get no client."""
        return self._resolved.pending | (self._checked - self._answered - self._unhealthy.keys())

    def without_check(self) -> Collection[str]:
        """Return all backends if there is no health check, as `str(backend)`; otherwise none."""
        return self._by_key.keys() if self._check is None else ()

    def is_still_named(self, backend: Backend) -> bool:
        """Return whether DNS no longer returns the address of `backend`, although its name is still configured.

        The connections of such a backend stay open, while those of a removed backend end after the drain time.
        """
        return any(it.address == backend.host and it.port == backend.port for it in self._configured)

    def failed(self) -> Collection[str]:
        """Return the backends that have failed the check or have no address; none without a check."""
        return self.down().keys() - self.unchecked() if self._check is not None else ()

    def is_all_down(self) -> bool:
        """Return whether there is a check, and each backend that may get clients has failed it or has no address."""
        if self._check is None or len(self._unhealthy) + len(self._resolved.unknown) < len(self._used):
            return False
        return self._used.issubset(self.failed()) and self._used.isdisjoint(self.loops)

    is_dark = is_all_down  # the name that released plugins may use

    def find_warning(self) -> str:
        """Return a mistake that the user has to fix: a loop, a deleted name, or an invalid file of the check."""
        loop = min(self.loops & self._used, default="")
        if loop:
            return f"its backend {loop} leads to this load balancer itself: name the server's own address instead"
        return self._pool.files.find_problem(self._files()) or self._pool.names.find_problem(self._configured)

    def wire_backends(self) -> Mapping[str, Message]:
        """Encode the backends for a listener in a worker, by key. A result of a check replaces one entry."""
        if not self._is_encoded:
            self._encoded = {key: self._encoded.get(key) or self._wire_for_clients(key) for key in self._by_key}
            self._is_encoded = True
        return self._encoded

    # Calls from the pool

    def opening(self, index: int) -> tuple[Message] | None:
        """Return the message that starts the checks in worker 0."""
        # The pool asks once for each worker. A listener would add its socket to the tuple; a check has none.
        if index or self._running is None:
            return None
        self._sent = self._wire_checked({})
        return ({"do": "watch", "id": self.name, "backends": [*self._sent.values()], "check": self._running},)

    def handle_message(self, index: int, message: Message) -> None:
        """Handle a message from the worker."""
        if message["do"] == "checked":
            self._record(message["found"])
            self.problem = str(message["problem"])
            self.unconfirmed = frozenset(message.get("unconfirmed", ()))
            self._changed()

    def lost(self, index: int, reason: str) -> None:
        """Keep the last results: another worker is about to run the checks."""

    def describe(self) -> Message | None:
        """Return the check results for the next version of kubevip, during an upgrade.

        They have the form of a listener without a port, which the next version closes at once.
        """
        found = {key: self._unhealthy.get(key, "") for key in self._answered}
        closed: Message = {"id": self.name, "address": None, "port": None, "drain": 0.0, "sockets": [], "workers": [0]}
        # "question" identifies what the check tests, and "found" has its results. The next version reuses the results
        # only for a check with the same fingerprint. Both names are fixed, because other releases read them.
        return closed | {"question": self._fingerprint, "found": found}

    def names(self) -> Iterator[str]:
        """Return the host names whose addresses are needed."""
        return (backend.address for backend in self._configured if not is_ip_address(backend.address))

    def names_changed(self) -> None:
        """Use the addresses that are known now."""
        self._resolve()
        self._changed()

    # The checks

    def _resolve(self) -> None:
        """Take the current addresses of the backends, and tell the checking worker which backends have changed."""
        before = self._resolved
        self._resolved = self._find_addresses()
        known = self._by_key
        self._by_key = {str(it): it for it in self._resolved.backends}
        self._used = {key for key, it in self._by_key.items() if it.weight}

        changed = find_changed(known, self._by_key)
        changed |= find_changed(before.unknown, self._resolved.unknown)
        changed |= find_changed(before.aliases, self._resolved.aliases)
        for key in changed | (self._by_key.keys() - self._used):  # `uses_drained` may have changed, too
            self._encoded.pop(key, None)
        self._update_checked()

        if self._running is not None:
            sent = self._sent
            self._sent = self._wire_checked({key: wire for key, wire in sent.items() if key not in changed})
            update = encode_update(sent, self._sent)
            if update is not None:
                self._pool.workers[0].send({"do": "update", "id": self.name, "drain": 0.0, **update})

    def _find_addresses(self) -> Resolved:
        resolved = self._pool.names.resolve(self._configured)
        loops = self._pool.loops.find(self, resolved, self._configured)
        return mark_loops(resolved, self._configured, loops) if loops else resolved

    def _update_checked(self) -> None:
        """Forget the results of backends that are no longer checked, and inherit those of the previous version."""
        before = self._checked
        self._is_encoded = False
        used: Collection[str]
        if self._check is None:
            used = ()
        elif self.uses_drained:
            used = self._by_key
        else:
            used = self._used
        self._checked = {key for key in used if self._by_key[key].is_checked} - self._resolved.unknown.keys()
        self._answered &= self._checked
        self._unhealthy = {key: reason for key, reason in self._unhealthy.items() if key in self._checked}
        inherited = self._pool.predecessors.results(self._fingerprint)
        self._record({key: reason for key, reason in inherited.items() if key not in before})

    def _record(self, found: Mapping[str, str]) -> None:
        """Store check results: for each key the reason of the failure, or "" if the backend passed."""
        for key in found.keys() & self._checked:
            self._answered.add(key)
            if found[key]:
                self._unhealthy[key] = str(found[key])
            else:
                self._unhealthy.pop(key, None)
            if key in self._encoded:
                self._encoded[key] = self._wire_for_clients(key)

    def _files(self) -> list[PemFiles]:
        """Return the CA file and the client certificate that the check needs, if any."""
        check: Message = self._check or {}
        tls: Message = check.get("backendTls") or {}
        ca_file = check.get("caFile") or tls.get("caFile")
        named = ([ca_file] if ca_file else None, tls.get("certificate"))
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
        check = self._check | {"pem": self._pool.files.contents(self._files())}
        if check != self._running:
            self._stop_checks()
            self.name = self._pool.new_name()  # a new id, so that late results of the old check are ignored
            self._running = check
            self._pool.admit(self)

    def _stop_checks(self) -> None:
        if self._running is not None:
            self._running = None
            self.problem = ""
            self.unconfirmed = ()
            self._pool.forget(self)
            self._pool.workers[0].send({"do": "close", "id": self.name, "drain": 0.0})

    def _wire_checked(self, unchanged: Mapping[str, Message]) -> dict[str, Message]:
        """Encode the backends to check, by key.

        Entries in `unchanged` are reused, because the worker has newer results.
        """
        return {
            key: unchanged.get(key) or self._wire(key) | {"weight": 1, "isUnchecked": key not in self._answered}
            for key in self._by_key
            if key in self._checked
        }

    def _wire_for_clients(self, key: str) -> Message:
        """Encode a backend for a listener. A backend that must not get clients yet is sent with weight 0."""
        wire = self._wire(key)
        unknown = self._resolved.unknown.get(key)
        has_result = key in self._answered or key in self._unhealthy
        is_unchecked = key in self._resolved.pending or (key in self._checked and not has_result)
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
            "illness": self._unhealthy.get(key, ""),
            "isEncrypted": backend.url is not None and backend.url.lower().startswith("https://"),
        }


def add_traffic_options(check: Message | None, options: Message) -> Message | None:
    """Add the options to an encoded check that make it connect to a backend in the same way as client traffic."""
    return None if check is None else check | {key: options.get(key) for key in _SHARED_WITH_CHECKS}


def _fingerprint_of(check: Message | None) -> str:
    """Return a hash of what a check tests. A hash is used because the check may contain a password."""
    if check is None:
        return ""
    tested = {key: value for key, value in check.items() if key not in _SCHEDULE and value is not None}
    return sha256(json.dumps(tested, sort_keys=True).encode()).hexdigest()[:16]
