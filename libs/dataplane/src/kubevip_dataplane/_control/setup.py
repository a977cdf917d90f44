"""The current configuration of a listener, together with the content of its files and the health of its backends.

A *listener* is a load balancer on one address and port. Its `Setup` lives in the control process, both while this node
serves the listener and while the node is on standby. A failover therefore finds the certificates read and the backends
checked. The *relay* is the code in a worker process that carries the listener's traffic.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from attrs import evolve

from kubevip_dataplane._backends.active import Inactive, SingleBackend, find_spare_backups
from kubevip_dataplane._control.route_watches import RouteWatches

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kubevip import Backend, Listener
    from kubevip_dataplane._control.workers.pool import WorkerPool
    from kubevip_dataplane._messages import Message
    from kubevip_dataplane.pem import PemFiles


#: How an inactive backend is encoded. Workers of every version reset the connections to a backend with these keys.
_CLOSED: Message = {"weight": 0, "isUnchecked": False, "illness": "another backend is active", "closesWhenDown": True}
_AWAITED: Message = {"weight": 0, "isUnchecked": True}


class SetupUser(Protocol):
    """The active listener, which forwards the changes of a `Setup` to the workers."""

    def send_options(self) -> None:
        """Pass on new options, together with the backends."""

    def send_backends(self) -> None:
        """Pass on new backends or states of backends."""


class Setup:
    """The configuration that currently applies to a listener, between `enter` and `leave`.

    An edit is applied atomically, once the files that it names have been read. Until then the previous configuration
    applies.

    :param options: the options for the relay in the worker. Their `pemFiles` lists the files that the relay needs.
    :param encode: returns these options for an edited listener; None: the relay takes no edits.
    """

    def __init__(
        self, pool: WorkerPool, listener: Listener, options: Message, encode: Callable[[Listener], Message] | None
    ) -> None:
        self._pool = pool
        self._encode = encode
        self._wanted = listener, options  # the latest edit, which may still wait for its files
        self.listener = listener
        self.options = options
        """The current listener, and its options together with the content of their files."""
        self.is_ready = False
        """Whether the first files are read, so that a worker can serve the listener."""
        self.watch = RouteWatches(pool, self._on_backends)
        self._single = SingleBackend(pool.active_records, self._on_backends)
        self._inactive = Inactive()
        self.user: SetupUser | None = None
        self._is_entered = False
        self.on_unused_change: Callable[[], None] = lambda: None
        """Called when something changes while `user` is None, that is, on standby."""

    def enter(self) -> None:
        """Begin to read the files, to look up the names, and to check the backends."""
        self._is_entered = True
        self._configure()
        self._apply_wanted()

    def leave(self) -> None:
        """Stop reading the files, resolving the names and checking the backends."""
        self._is_entered = False
        self.watch.leave()
        self._single.leave()
        self._pool.files.forget(self)

    def set_user(self, user: SetupUser | None) -> None:
        """Note that this node begins to serve the listener through `user`, or with None that it stops."""
        self.user = user
        if self._is_entered and (self.options.get("sourceAddress") or self.options.get("singleBackend")):
            self._configure()

    def edit(self, listener: Listener) -> bool:
        """Apply the edited `listener`; see `kubevip.abc.SupportsEdits`."""
        if self._encode is None:
            return False
        self._wanted = listener, self._encode(listener)
        self._apply_wanted()
        return True

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Use `backends` for new connections."""
        listener, options = self._wanted
        if tuple(backends) != listener.backends:
            self._wanted = evolve(listener, backends=tuple(backends)), options
            self._apply_wanted()

    def wire_backends(self) -> dict[str, Message]:
        """Encode the backends for a listener in a worker, by key."""
        backends = self.watch.wire_backends()
        for key in self._inactive.keys & backends.keys():
            backends[key] = backends[key] | (_AWAITED if self._inactive.is_undecided else _CLOSED)
        return backends

    def find_outage(self) -> str:
        """Return why this node could not serve any client; "" if it could. Also works on standby."""
        return self._pool.files.find_unusable(_files_of(self.options)) or self.watch.find_outage()

    def find_warning(self) -> str:
        """Return a problem that must not lower the fitness: the option `warning`, an invalid file, or a lost name."""
        if self.options.get("warning"):
            return str(self.options["warning"])
        files = self._pool.files
        named = _files_of(self.options)
        return "" if files.find_unusable(named) else files.find_problem(named) or self.watch.find_warning()

    def _apply_wanted(self) -> None:
        """Apply the latest edit if its files have been read. Otherwise this is called again when they are."""
        listener, options = self._wanted
        files = self._pool.files
        needed = _files_of(options)
        files.follow(self, needed, self._apply_wanted)
        if not files.has_read(needed):
            return
        options = options | {"pem": files.contents(needed)}
        self._pool.preload(options["pem"])
        is_edited = options != self.options
        self.listener = listener
        self.options = options
        self.is_ready = True
        self._configure()
        if self.user is not None and is_edited:
            self.user.send_options()
        else:
            self._on_backends()

    def _configure(self) -> None:
        self.watch.configure(self.listener, self.options, is_serving=self.user is not None)
        self._inactive = self._find_inactive()

    def _find_inactive(self) -> Inactive:
        watch = self.watch
        if self.options.get("singleBackend"):
            name = self.listener.name
            is_serving = self.user is not None
            results = watch.failed(), watch.unchecked(), watch.unconfirmed()
            return self._single.choose(name, watch.backends(), *results, is_serving=is_serving)
        self._single.leave()
        if self.options.get("closeBackupConnections"):
            has_one = self.options["backups"] == "first"
            return find_spare_backups(watch.backends(), watch.failed(), watch.unchecked(), has_one_backup=has_one)
        return Inactive()

    def _on_backends(self) -> None:
        self._inactive = self._find_inactive()
        if self.user is not None:
            self.user.send_backends()
        else:
            self.on_unused_change()


def _files_of(options: Message) -> list[PemFiles]:
    return [tuple(files) for files in options.get("pemFiles", ())]
