"""Resolves backends that are given by host name. Each address of a name becomes a separate backend.

The control process has one `Names` for each proxy. A listener *follows* the names of its backends, and is called back
when their addresses change.

Lookups run in daemon threads. getaddrinfo cannot be interrupted, and blocks for a minute if the DNS server is down. At
exit the interpreter waits for the worker threads of asyncio, and of anyio before 4.17, so a lookup in those threads
would delay the shutdown past its deadline. The interpreter does not wait for daemon threads.
"""

from __future__ import annotations

import errno
import logging
import socket
from threading import Thread  # noqa: TID251  anyio before 4.17 has no daemon threads
from typing import TYPE_CHECKING, NamedTuple

from anyio import CapacityLimiter, Event, create_task_group, current_time, move_on_after, sleep, wait_readable
from attrs import evolve

from kubevip import DrainedBackends
from kubevip_dataplane._control.saved_addresses import SavedAddresses
from kubevip_keeper.host_names import is_ip_address

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence
    from pathlib import Path

    from kubevip import Backend

logger = logging.getLogger("kubevip.dataplane")

#: How long an answer is used before the name is looked up again, and how soon a failed lookup is repeated.
REFRESH_SECONDS = 10.0
RETRY_SECONDS = 2.0

#: How long the last addresses stay in use after DNS has started to report that the name does not exist.
GONE_SECONDS = 30.0

#: If the first lookup of a name takes longer than this, the addresses that an earlier process saved are used.
FIRST_LOOKUP_SECONDS = 0.5

#: The reason of a backend whose first lookup is under way.
BEING_LOOKED_UP = "its address is being looked up"

#: The errors by which a resolver that works says that a name has no address (NXDOMAIN and NODATA, RFC 2308).
_NO_SUCH_NAME = (socket.EAI_NONAME, socket.EAI_NODATA)

#: The maximum number of concurrent lookups. Each takes a thread until the resolver answers or gives up.
MAX_LOOKUPS = 32

#: Results within this time are reported together, so that a listener with 1,000 names is not updated 1,000 times.
BATCH_SECONDS = 0.1

#: Any port would do for the test of a route, because connecting a UDP socket sends no packet.
_DISCARD_PORT = 9


class Resolved(NamedTuple):
    """The backends of a listener by address; the mappings are by `str(backend)`."""

    backends: tuple[Backend, ...]
    """One backend for each address, with its name as `host`. A name without known addresses stays as written."""
    unknown: Mapping[str, str]
    """Why these backends have no address to connect to."""
    aliases: Mapping[str, Sequence[str]]
    """The configured backends, as "NAME:PORT", that resolved to each address. Routes refer to backends this way."""
    pending: frozenset[str] = frozenset()
    """The keys in `unknown` whose first lookup is still in progress."""
    loops: frozenset[str] = frozenset()
    """The keys in `unknown` that lead to the load balancer itself. Other addresses of such a name are used."""


class Names:
    """Caches the addresses of host names, and refreshes them while any listener follows them.

    While the DNS server is unreachable, the last addresses stay in use. If a name no longer exists, its addresses are
    dropped after `GONE_SECONDS`.

    :param state_dir: keeps the answers for the next process; None: they end with this one.
    :param drained: an address that is drained gets the weight 0. The core knows only the names, so it cannot do that.
    """

    def __init__(self, state_dir: Path | None = None, drained: DrainedBackends | None = None) -> None:
        self._drained = drained or DrainedBackends()
        self._applied_drains = self._drained.names
        self._saved = SavedAddresses(None if state_dir is None else state_dir / "names")
        self._gone_since: dict[str, float] = {}  # by name: when DNS began to report that the name does not exist
        # By owner: its names, and its callback.
        self._followers: dict[object, tuple[frozenset[str], Callable[[], None]]] = {}
        self._addresses: dict[str, Sequence[str]] = {}
        self._problems: dict[str, str] = {}  # by name: the last error of a lookup
        self._due: dict[str, float] = {}  # by name: when to look it up again
        self._in_progress: set[str] = set()
        self._changed: set[str] = set()  # the names whose followers still have to be called
        self._wake = Event()

    def follow(self, owner: object, backends: Iterable[Backend], changed: Callable[[], None]) -> None:
        """Replace the names that `owner` follows by those of `backends`, and call `changed` when a result changes."""
        names = frozenset(backend.address for backend in backends if not is_ip_address(backend.address))
        if names:
            self._followers[owner] = names, changed
            self._wake.set()
        else:
            self.forget(owner)

    def forget(self, owner: object) -> None:
        """Stop resolving names for `owner`."""
        self._followers.pop(owner, None)

    def resolve(self, backends: Sequence[Backend]) -> Resolved:
        """Return `backends` with the known addresses of their names.

        If several backends resolve to the same address, the backend with the highest weight is used.
        """
        if all(is_ip_address(backend.address) for backend in backends):
            return Resolved(tuple(backends), {}, {})
        found: dict[str, Backend] = {}
        unknown: dict[str, str] = {}
        pending: set[str] = set()
        aliases: dict[str, list[str]] = {}
        for configured in backends:
            by_address = [
                evolve(configured, address=it, host=configured.address)
                for it in self._addresses.get(configured.address, ())
            ]
            if self._drained.names:
                by_address = [evolve(it, weight=0) if str(it) in self._drained.names else it for it in by_address]
            for backend in by_address:
                aliases.setdefault(str(backend), []).append(str(configured))
            if not by_address and not is_ip_address(configured.address):
                unknown[str(configured)] = self._problems.get(configured.address, BEING_LOOKED_UP)
                if configured.address not in self._problems:
                    pending.add(str(configured))
            for backend in by_address or (configured,):
                key = str(backend)
                if key not in found or backend.weight > found[key].weight:
                    found[key] = backend
        return Resolved(tuple(found.values()), unknown, aliases, frozenset(pending))

    def find_problem(self, backends: Iterable[Backend]) -> str:
        """Return a message about the first of `backends` whose name no longer exists; "" if there is none."""
        if not self._gone_since:
            return ""
        name = next((it.address for it in backends if it.address in self._gone_since), "")
        if name in self._addresses:
            return f"the name {name} no longer exists: its last addresses are dropped after {GONE_SECONDS:g} s"
        return name and f"the name {name} does not exist: fix or remove that backend"

    async def run(self) -> None:
        """Look names up until cancelled."""
        stop_following = self._drained.text.follow(self._on_drains)
        try:
            await self._refresh()
        finally:
            stop_following()

    def _on_drains(self, _: str) -> None:
        """Have the followers called of each name that has an address that was drained or enabled."""
        changed = {key.rpartition(":")[0].strip("[]") for key in self._drained.names ^ self._applied_drains}
        self._applied_drains = self._drained.names
        self._changed.update(name for name, addresses in self._addresses.items() if not changed.isdisjoint(addresses))
        self._wake.set()

    async def _refresh(self) -> None:
        limiter = CapacityLimiter(MAX_LOOKUPS)
        async with create_task_group() as tg:
            tg.start_soon(self._saved.remove_old)
            while True:
                self._wake = Event()
                has_reported = self._report_changes()
                wanted = {name for names, _ in self._followers.values() for name in names}
                for known in (self._addresses, self._problems, self._due, self._gone_since):
                    for name in known.keys() - wanted:
                        del known[name]

                now = current_time()
                for name in wanted - self._in_progress:
                    if self._due.get(name, now) <= now:
                        self._in_progress.add(name)
                        tg.start_soon(self._resolve, name, limiter)

                if has_reported or len(wanted) > MAX_LOOKUPS:
                    await sleep(BATCH_SECONDS)
                due = (self._due[name] - current_time() for name in wanted - self._in_progress)
                with move_on_after(min(due, default=None)):
                    await self._wake.wait()

    def _report_changes(self) -> bool:
        """Call the followers of the names that have changed; return whether any name had changed."""
        changed = self._changed
        self._changed = set()
        if changed:
            for names, callback in tuple(self._followers.values()):
                if not names.isdisjoint(changed):
                    callback()
        return bool(changed)

    def _state_of(self, name: str) -> object:
        """Return all that followers can see of `name`, to detect a change."""
        return self._addresses.get(name) or self._problems.get(name), name in self._gone_since

    async def _resolve(self, name: str, limiter: CapacityLimiter) -> None:
        """Look `name` up once, then record and save the result. A slow first lookup falls back on saved addresses."""
        is_first = name not in self._due
        answer: Sequence[str] | OSError = ()
        async with create_task_group() as tg:
            if is_first:
                tg.start_soon(self._use_saved, name, FIRST_LOOKUP_SECONDS)
            answer = await _look_up(name, limiter)
            tg.cancel_scope.cancel()
        if is_first and isinstance(answer, OSError) and answer.errno not in _NO_SUCH_NAME:
            await self._use_saved(name, 0.0)

        before = self._state_of(name)
        self._record(name, answer)
        self._in_progress.discard(name)
        if before != self._state_of(name):
            self._changed.add(name)
        self._wake.set()
        if not isinstance(answer, OSError):
            await self._saved.save(name, answer)
        elif name in self._gone_since and name not in self._addresses:
            await self._saved.save(name, ())

    def _record(self, name: str, answer: Sequence[str] | OSError) -> None:
        """Store the result of a lookup, and schedule the next lookup."""
        now = current_time()
        if not isinstance(answer, OSError):
            self._addresses[name] = answer
            self._due[name] = now + REFRESH_SECONDS
            self._gone_since.pop(name, None)
            return
        self._problems[name] = f"its name cannot be resolved: {answer.strerror or answer}"
        self._due[name] = now + RETRY_SECONDS
        if answer.errno in _NO_SUCH_NAME and now - self._gone_since.setdefault(name, now) >= GONE_SECONDS:
            self._addresses.pop(name, None)

    async def _use_saved(self, name: str, after_seconds: float) -> None:
        """Use the addresses that an earlier process saved, because DNS does not answer."""
        await sleep(after_seconds)
        addresses = await self._saved.load(name)
        if addresses and name not in self._addresses:
            logger.info("the resolver does not answer: using the saved addresses name=%s", name)
            self._addresses[name] = addresses
            self._changed.add(name)
            self._wake.set()


async def _look_up(name: str, limiter: CapacityLimiter) -> Sequence[str] | OSError:
    try:
        async with limiter:
            return await Lookup(name).answer()
    except OSError as error:
        return error


class Lookup:
    """One lookup of a name. The addresses are sorted, because DNS servers rotate them and that is not a change."""

    def __init__(self, name: str) -> None:
        """Start the lookup in a thread.

        :raises OSError: when no descriptor or thread is available.
        """
        self._name = name
        self._answer: list[str] = []
        self._error: Exception | None = None
        self._done, self._thread_end = socket.socketpair()  # the thread closes its end when it is done
        try:
            Thread(target=self._resolve, name=f"resolve {name}", daemon=True).start()
        except RuntimeError as error:
            self._done.close()
            self._thread_end.close()
            raise OSError(errno.EAGAIN, "cannot start a thread for the lookup; raise the task limit") from error

    async def answer(self) -> list[str]:
        """Return the addresses. Call it once; after a cancellation the thread ends by itself.

        :raises OSError: the resolver's error; also for a name that cannot be asked for.
        """
        with self._done:
            await wait_readable(self._done)
        if isinstance(self._error, UnicodeError):
            raise OSError(errno.EINVAL, "no host name") from self._error
        if self._error is not None:
            raise self._error
        return self._answer

    def _resolve(self) -> None:
        with self._thread_end:
            try:
                found = socket.getaddrinfo(self._name, None, type=socket.SOCK_STREAM)
            except Exception as error:  # for the waiting task
                self._error = error
            else:
                addresses = sorted({str(answer[4][0]) for answer in found})
                self._answer = [address for address in addresses if _has_route(address)] or addresses


def _has_route(address: str) -> bool:
    """Return whether this machine has a route to `address`. Without one, the backend would always be down."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((address, _DISCARD_PORT))
    except OSError:
        return False
    return True
