"""Backends that are given by host name: each address of the name becomes a backend of its own.

getaddrinfo cannot be interrupted, and a resolver that is dead keeps it for a minute. The interpreter waits for the
worker threads of asyncio and anyio when it exits, so a lookup in one of them would delay the end of the process past
the time that it is given. It does not wait for a daemon thread.
"""

from __future__ import annotations

import errno
import socket
from functools import lru_cache
from ipaddress import ip_address
from threading import Thread  # noqa: TID251  anyio has no daemon threads, and these may never be waited for
from typing import TYPE_CHECKING, NamedTuple

from anyio import CapacityLimiter, Event, create_task_group, current_time, move_on_after, sleep, wait_readable
from attrs import evolve

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from kubevip import Backend

#: How long an answer is used before the name is looked up again, and how soon a failed lookup is repeated.
REFRESH_SECONDS = 10.0
RETRY_SECONDS = 2.0

#: Lookups at a time. Each takes a thread until the resolver answers or gives up.
MOST_LOOKUPS = 32

#: The answers of so long a time are reported together: a listener with 1,000 names must not change 1,000 times.
BATCH_SECONDS = 0.1


_DISCARD_PORT = 9


@lru_cache(maxsize=20_000)  # called again and again for each of thousands of backends
def is_literal(host: str) -> bool:
    """Return whether `host` is an address and needs no lookup."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


class Resolved(NamedTuple):
    """The backends of a listener by address; the mappings are by `str(backend)`."""

    backends: tuple[Backend, ...]
    """One backend for each address, with its name as `host`. A name without known addresses stays as written."""
    unknown: Mapping[str, str]
    """Why the addresses of these names are unknown."""
    aliases: Mapping[str, Sequence[str]]
    """The configured backends, as "NAME:PORT", that led to an address; routes name them so."""


class Names:
    """The addresses of names, kept fresh while a listener follows them. When a lookup fails, the last answer stays."""

    def __init__(self) -> None:
        self._followers: dict[object, tuple[frozenset[str], Callable[[], None]]] = {}
        self._addresses: dict[str, Sequence[str]] = {}
        self._problems: dict[str, str] = {}
        self._due: dict[str, float] = {}
        self._asked: set[str] = set()
        self._changed: set[str] = set()
        self._wake = Event()

    def follow(self, owner: object, backends: Iterable[Backend], changed: Callable[[], None]) -> None:
        """Look up the names of `backends` instead of `owner`'s previous names, and call `changed` for new results."""
        if names := frozenset(backend.address for backend in backends if not is_literal(backend.address)):
            self._followers[owner] = names, changed
            self._wake.set()
        else:
            self.forget(owner)

    def forget(self, owner: object) -> None:
        """Look up nothing more for `owner`."""
        self._followers.pop(owner, None)

    def resolve(self, backends: Sequence[Backend]) -> Resolved:
        """Return `backends` with the known addresses of their names.

        Where several backends have one address, the one of the highest weight counts.
        """
        if all(is_literal(backend.address) for backend in backends):
            return Resolved(tuple(backends), {}, {})
        found: dict[str, Backend] = {}
        unknown: dict[str, str] = {}
        aliases: dict[str, list[str]] = {}
        for written in backends:
            each = [
                evolve(written, address=it, host=written.address) for it in self._addresses.get(written.address, ())
            ]
            for backend in each:
                aliases.setdefault(str(backend), []).append(str(written))
            if not each and not is_literal(written.address):
                unknown[str(written)] = self._problems.get(written.address, "its address is being looked up")
            for backend in each or (written,):
                if (key := str(backend)) not in found or backend.weight > found[key].weight:
                    found[key] = backend
        return Resolved(tuple(found.values()), unknown, aliases)

    async def run(self) -> None:
        """Look names up until cancelled."""
        limiter = CapacityLimiter(MOST_LOOKUPS)
        async with create_task_group() as tg:
            while True:
                self._wake = Event()
                has_reported = self._report_changes()
                wanted = {name for names, _ in self._followers.values() for name in names}
                for known in (self._addresses, self._problems, self._due):
                    for name in known.keys() - wanted:
                        del known[name]
                now = current_time()
                for name in wanted - self._asked:
                    if self._due.get(name, now) <= now:
                        self._asked.add(name)
                        tg.start_soon(self._ask, name, limiter)
                if has_reported or len(wanted) > MOST_LOOKUPS:
                    await sleep(BATCH_SECONDS)
                due = (self._due[name] - current_time() for name in wanted - self._asked)
                with move_on_after(min(due, default=None)):
                    await self._wake.wait()

    def _report_changes(self) -> bool:
        changed, self._changed = self._changed, set()
        if changed:
            for names, callback in tuple(self._followers.values()):
                if not names.isdisjoint(changed):
                    callback()
        return bool(changed)

    async def _ask(self, name: str, limiter: CapacityLimiter) -> None:
        before = self._addresses.get(name) or self._problems.get(name)
        try:
            async with limiter:
                self._addresses[name] = await Lookup(name).answer()
            self._due[name] = current_time() + REFRESH_SECONDS
        except OSError as error:
            self._problems[name] = f"its name is not known: {error.strerror or error}"
            self._due[name] = current_time() + RETRY_SECONDS
        self._asked.discard(name)
        if before != (self._addresses.get(name) or self._problems.get(name)):
            self._changed.add(name)
        self._wake.set()


class Lookup:
    """The addresses of one name, sorted: resolvers rotate them, which must not count as a change."""

    def __init__(self, name: str) -> None:
        """Start the lookup in a thread.

        :raises OSError: when no descriptor or thread is available.
        """
        self._name = name
        self._answer: list[str] = []
        self._error: Exception | None = None
        self._done, self._theirs = socket.socketpair()  # the thread closes its end when it is done
        try:
            Thread(target=self._ask, name=f"resolve {name}", daemon=True).start()
        except RuntimeError as error:
            self._done.close()
            self._theirs.close()
            raise OSError(errno.EAGAIN, "no thread to ask in; raise the limit of tasks") from error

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

    def _ask(self) -> None:
        with self._theirs:
            try:
                found = socket.getaddrinfo(self._name, None, type=socket.SOCK_STREAM)
            except Exception as error:  # for the waiting task
                self._error = error
            else:
                addresses = sorted({str(answer[4][0]) for answer in found})
                self._answer = [address for address in addresses if _has_route(address)] or addresses


def _has_route(address: str) -> bool:
    """Return whether this machine has a route to `address`; one without would stay down for ever. Sends nothing."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((address, _DISCARD_PORT))
    except OSError:
        return False
    return True
