"""Backends that are given by host name: each address of the name becomes a backend of its own."""

from __future__ import annotations

from functools import lru_cache
from ipaddress import ip_address
from typing import TYPE_CHECKING, NamedTuple

from anyio import CapacityLimiter, Event, create_task_group, current_time, move_on_after, sleep
from attrs import evolve

from kubevip_dataplane._control.question import Question

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from kubevip import Backend

#: How long an answer is used before the name is looked up again, and how soon a failed lookup is repeated.
REFRESH_SECONDS = 10.0
RETRY_SECONDS = 2.0

#: Lookups at a time. Each takes a thread until the resolver answers or gives up.
MOST_QUESTIONS = 32

#: The answers of so long a time are reported together: a listener with 1,000 names must not change 1,000 times.
BATCH_SECONDS = 0.1


@lru_cache(maxsize=20_000)  # asked again and again of each backend, of which there may be thousands
def is_literal(host: str) -> bool:
    """Whether `host` is an address and needs no question."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


class Resolved(NamedTuple):
    """The backends of a listener by address; the mappings are by `str(backend)`."""

    backends: tuple[Backend, ...]
    """One for each address, with its name as `host`. A name whose addresses are unknown stays as it was written."""
    unknown: Mapping[str, str]
    """Why the addresses of these names are unknown."""
    aliases: Mapping[str, Sequence[str]]
    """The configured backends, as "NAME:PORT", that led to an address; routes name them so."""


class Names:
    """The addresses of names, kept fresh while anybody follows them. When a lookup fails, the last answer stays."""

    def __init__(self) -> None:
        self._followers: dict[object, tuple[frozenset[str], Callable[[], None]]] = {}
        self._addresses: dict[str, Sequence[str]] = {}
        self._problems: dict[str, str] = {}
        self._due: dict[str, float] = {}
        self._asked: set[str] = set()
        self._changed: set[str] = set()
        self._wake = Event()

    def follow(self, owner: object, backends: Iterable[Backend], changed: Callable[[], None]) -> None:
        """Look up the names of `backends`, instead of those that `owner` had, and call `changed` for new results."""
        if names := frozenset(backend.address for backend in backends if not is_literal(backend.address)):
            self._followers[owner] = names, changed
            self._wake.set()
        else:
            self.forget(owner)

    def forget(self, owner: object) -> None:
        """Look up nothing more for `owner`."""
        self._followers.pop(owner, None)

    def resolve(self, backends: Sequence[Backend]) -> Resolved:
        """Return `backends` with what is known of their names. Where several have one address, the heaviest counts."""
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
        limiter = CapacityLimiter(MOST_QUESTIONS)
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
                if has_reported or len(wanted) > MOST_QUESTIONS:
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
                self._addresses[name] = await Question(name).answer()
            self._due[name] = current_time() + REFRESH_SECONDS
        except OSError as error:
            self._problems[name] = f"its name is not known: {error.strerror or error}"
            self._due[name] = current_time() + RETRY_SECONDS
        self._asked.discard(name)
        if before != (self._addresses.get(name) or self._problems.get(name)):
            self._changed.add(name)
        self._wake.set()
