"""Backends that are given by host name: each address of the name becomes a backend of its own.

getaddrinfo cannot be interrupted, and a resolver that is dead keeps it for a minute. The interpreter waits for the
worker threads of asyncio and anyio when it exits, so a lookup in one of them would delay the end of the process past
the time that it is given. It does not wait for a daemon thread.
"""

from __future__ import annotations

import errno
import logging
import socket
from functools import lru_cache
from ipaddress import ip_address
from threading import Thread  # noqa: TID251  anyio has no daemon threads, and these may never be waited for
from typing import TYPE_CHECKING, NamedTuple

from anyio import CapacityLimiter, Event, create_task_group, current_time, move_on_after, sleep, wait_readable
from attrs import evolve

from kubevip_dataplane._control.saved_answers import SavedAnswers

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence
    from pathlib import Path

    from kubevip import Backend

logger = logging.getLogger("kubevip.dataplane")

#: How long an answer is used before the name is looked up again, and how soon a failed lookup is repeated.
REFRESH_SECONDS = 10.0
RETRY_SECONDS = 2.0

#: How long the last answer stays in use after the resolver has begun to say that the name does not exist.
GONE_SECONDS = 30.0

#: How long the first lookup of a name may take, before the answer that an earlier process saved is used.
PATIENCE_SECONDS = 0.5

#: The reason of a backend whose first lookup is under way.
BEING_LOOKED_UP = "its address is being looked up"

#: The errors by which a resolver that works says that a name has no address (NXDOMAIN and NODATA, RFC 2308).
_NO_SUCH_NAME = (socket.EAI_NONAME, socket.EAI_NODATA)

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
    """The addresses of names, kept fresh while a listener follows them.

    While the resolver is away, the last answer stays. A name that no longer exists loses it after `GONE_SECONDS`.

    :param state_dir: keeps the answers for the next process; None: they end with this one.
    """

    def __init__(self, state_dir: Path | None = None) -> None:
        self._saved = SavedAnswers(None if state_dir is None else state_dir / "names")
        self._gone_since: dict[str, float] = {}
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
                unknown[str(written)] = self._problems.get(written.address, BEING_LOOKED_UP)
            for backend in each or (written,):
                if (key := str(backend)) not in found or backend.weight > found[key].weight:
                    found[key] = backend
        return Resolved(tuple(found.values()), unknown, aliases)

    def find_problem(self, backends: Iterable[Backend]) -> str:
        """Name the first of `backends` whose name no longer exists; "" if there is none."""
        name = next((it.address for it in backends if it.address in self._gone_since), "") if self._gone_since else ""
        if name in self._addresses:
            return f"the name {name} no longer exists: its last addresses are dropped after {GONE_SECONDS:g} s"
        return name and f"the name {name} does not exist: mend or remove that backend"

    async def run(self) -> None:
        """Look names up until cancelled."""
        limiter = CapacityLimiter(MOST_LOOKUPS)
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

    def _state_of(self, name: str) -> object:
        return self._addresses.get(name) or self._problems.get(name), name in self._gone_since

    async def _ask(self, name: str, limiter: CapacityLimiter) -> None:
        is_first = name not in self._due
        answer: Sequence[str] | OSError = ()
        async with create_task_group() as tg:
            if is_first:
                tg.start_soon(self._use_saved, name, PATIENCE_SECONDS)
            answer = await _look_up(name, limiter)
            tg.cancel_scope.cancel()
        if is_first and isinstance(answer, OSError) and answer.errno not in _NO_SUCH_NAME:
            await self._use_saved(name, 0.0)
        before = self._state_of(name)
        self._record(name, answer)
        self._asked.discard(name)
        if before != self._state_of(name):
            self._changed.add(name)
        self._wake.set()
        if not isinstance(answer, OSError):
            await self._saved.save(name, answer)
        elif name in self._gone_since and name not in self._addresses:
            await self._saved.save(name, ())

    def _record(self, name: str, answer: Sequence[str] | OSError) -> None:
        now = current_time()
        if not isinstance(answer, OSError):
            self._addresses[name], self._due[name] = answer, now + REFRESH_SECONDS
            self._gone_since.pop(name, None)
            return
        self._problems[name] = f"its name is not known: {answer.strerror or answer}"
        self._due[name] = now + RETRY_SECONDS
        if answer.errno in _NO_SUCH_NAME and now - self._gone_since.setdefault(name, now) >= GONE_SECONDS:
            self._addresses.pop(name, None)

    async def _use_saved(self, name: str, after_seconds: float) -> None:
        """Use the answer that an earlier process got, because the resolver gives none."""
        await sleep(after_seconds)
        if (addresses := await self._saved.load(name)) and name not in self._addresses:
            logger.info("the resolver is away: using the saved addresses name=%s", name)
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
