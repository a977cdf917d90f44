"""Fakes for the tests of plugins and of the core. The test controls them, and they record their calls.

There is a fake for the `Host` (the process as a plugin sees it), for an election, for an announcer (which makes a
virtual IP reachable), for a proxy, and for a tenure (the period in which this node holds a group).
"""

from __future__ import annotations

import math
from contextlib import asynccontextmanager
from random import Random
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, current_time, sleep
from anyio.lowlevel import checkpoint

from kubevip._contract.calls.host import Host
from kubevip._contract.election import Following, Leading
from kubevip._contract.tenure import Tenure
from kubevip.errors import AnnounceError

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Sequence
    from pathlib import Path

    from kubevip._contract.calls.listeners import Listener, Serving, Standby
    from kubevip._contract.desired import Backend, VirtualIP
    from kubevip._contract.election import Candidacy
    from kubevip._contract.health import Health, ListenerHealth
    from kubevip.errors import ProxyError


class Recorder:
    """Records events, in order: words such as "announce api", each with the time at which it happened."""

    def __init__(self) -> None:
        self.entries: list[tuple[float, str]] = []

    def __call__(self, what: str) -> None:
        """Record the word `what` with the current time."""
        self.entries.append((current_time(), what))

    @property
    def words(self) -> list[str]:
        """The recorded words, without times."""
        return [what for _, what in self.entries]

    def clear(self) -> None:
        """Forget all recorded words."""
        self.entries.clear()


def make_host(state_dir: Path, *, node_name: str = "n1", seed: int = 1, incarnation: int = 1) -> Host:
    """Return a `Host` for tests, to open a provider with; `state_dir` must exist."""
    return Host(
        node_name=node_name,
        instance="test",
        state_dir=state_dir,
        rng=Random(seed),
        will=lambda order, function, payload: None,
        incarnation=incarnation,
        allow_insecure=True,
    )


class ManualElection:
    """An election that the test decides, for any number of groups. `release_seconds` is how long a release takes."""

    def __init__(self, record: Callable[[str], None] = lambda word: None, *, release_seconds: float = 0.0) -> None:
        self.candidacies: dict[str, Candidacy] = {}
        self._record = record
        self._release_seconds = release_seconds
        self._failing: dict[str, Event] = {}
        self._term = 0

    def lead(self, group: str, seconds: float, *, term: int | None = None) -> int:
        """Report leadership for `seconds` from now, in a new term unless one is given; return the term."""
        if term is None:
            self._term += 1
            term = self._term
        self.candidacies[group].report(Leading(term=term, valid_until=current_time() + seconds))
        return term

    def follow(self, group: str, leader: str | None = None, *, seconds: float = -math.inf) -> None:
        """Report that another node leads, or will: this node has `seconds` for an orderly withdrawal."""
        self.candidacies[group].report(Following(leader=leader, valid_until=current_time() + seconds))

    def fail(self, group: str) -> None:
        """Let the candidacy raise, as an election does whose storage broke."""
        self._failing[group].set()

    async def campaign(self, candidacy: Candidacy) -> None:
        """Be a candidate until cancelled; reports come from the test."""
        failing = self._failing[candidacy.group] = Event()
        self.candidacies[candidacy.group] = candidacy
        self._record(f"stand {candidacy.group}")
        try:
            await failing.wait()
        except BaseException:
            await _spend_time(self._release_seconds)
            self._record(f"release {candidacy.group}")
            raise
        raise RuntimeError(f"the election of {candidacy.group} failed as the test wanted")


class FakeAnnouncer:
    """Records "announce NAME" and "withdraw NAME", each after its seconds; raises `refusal` if set."""

    def __init__(
        self, record: Callable[[str], None], *, enter_seconds: float = 0.0, leave_seconds: float = 0.0, name: str = ""
    ) -> None:
        self.refusal: Exception | None = None
        self.reports: dict[str, Callable[[Health], None]] = {}
        self._record = record
        self._enter = enter_seconds
        self._leave = leave_seconds
        self._name = f"{name} " if name else ""

    @asynccontextmanager
    async def announce(self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]) -> AsyncGenerator[None]:
        """Pretend that `vip` is reachable, unless the tenure is over."""
        if self.refusal is not None:
            raise self.refusal
        await sleep(self._enter)
        if tenure.remaining_seconds <= 0:
            raise AnnounceError(f"{vip.name}: {vip.address} is not announced in a tenure that is over")
        self.reports[vip.name] = report
        self._record(f"{self._name}announce {vip.name}")
        try:
            yield
        finally:
            await _spend_time(self._leave)
            self._record(f"{self._name}withdraw {vip.name}")


class _FakeServing:
    def __init__(self, record: Callable[[str], None], name: str) -> None:
        self._record = record
        self._name = name

    def set_backends(self, backends: Sequence[Backend]) -> None:
        self._record(f"backends {self._name} {len(backends)}")

    def set_drain(self, seconds: float) -> None:
        self._record(f"drain {self._name} {seconds:g}")


class FakeProxy:
    """Records "listen NAME", "backends NAME COUNT", "drain NAME SECONDS", "close NAME"; raises `refusal` if set."""

    def __init__(self, record: Callable[[str], None], *, enter_seconds: float = 0.0) -> None:
        self.refusal: Exception | None = None
        self._record = record
        self._enter = enter_seconds

    @asynccontextmanager
    async def serve(self, listener: Listener, report: Callable[[ListenerHealth], None]) -> AsyncGenerator[Serving]:
        """Pretend to listen."""
        await sleep(self._enter)
        if self.refusal is not None:
            raise self.refusal
        self._record(f"listen {listener.name}")
        try:
            yield _FakeServing(self._record, listener.name)
        finally:
            self._record(f"close {listener.name}")


class FakeStandbyProxy(FakeProxy):
    """Also records "ready NAME", "unready NAME" and "relay NAME". Its `listen` raises the error `deafness` if set."""

    def __init__(self, record: Callable[[str], None], *, enter_seconds: float = 0.0) -> None:
        super().__init__(record, enter_seconds=enter_seconds)
        self.deafness: ProxyError | None = None
        self.reports: dict[str, Callable[[ListenerHealth], None]] = {}

    @asynccontextmanager
    async def stand_by(self, listener: Listener, report: Callable[[ListenerHealth], None]) -> AsyncGenerator[Standby]:
        """Pretend to be ready."""
        await sleep(self._enter)
        if self.refusal is not None:
            raise self.refusal
        self._record(f"ready {listener.name}")
        self.reports[listener.name] = report
        standby = _FakeStandby(self, self._record, listener.name)
        try:
            yield standby
        finally:
            await standby.close()
            self._record(f"unready {listener.name}")


class _FakeStandby(_FakeServing):
    def __init__(self, proxy: FakeStandbyProxy, record: Callable[[str], None], name: str) -> None:
        super().__init__(record, name)
        self._proxy = proxy
        self._listens = False

    def listen(self, tenure: Tenure) -> None:
        if self._proxy.deafness is not None:
            raise self._proxy.deafness
        self._record(f"listen {self._name}")
        self._listens = True

    def relay(self) -> None:
        self._record(f"relay {self._name}")

    async def close(self) -> None:
        if self._listens:
            self._listens = False
            await _spend_time(0.0)
            self._record(f"close {self._name}")


async def _spend_time(seconds: float) -> None:
    """Let a cleanup take a while, as a real one does."""
    with CancelScope(shield=True):
        if seconds:
            await sleep(seconds)
        else:
            await checkpoint()


class ManualTenure(Tenure):
    """A tenure that the test moves and ends; to announcers and proxies it looks like a real one."""

    def __init__(
        self, *, group: str = "check", term: int = 1, seconds: float = 60.0, needs_probes: bool = False
    ) -> None:
        super().__init__(group, term, current_time() + seconds, needs_probes=needs_probes)

    def renew(self, seconds: float) -> None:
        """Move the end to `seconds` from now, as a renewal does."""
        self._move(current_time() + seconds)

    def set_rank(self, rank: int | None, *, is_draining: bool = False) -> None:
        """Change the rank, as a report of the election does."""
        self._set_rank(rank, is_draining)

    def end(self) -> None:
        """End the tenure permanently, and cancel no task. A process that was paused finds its tenure in this state."""
        self._move(-math.inf)


def make_tenure(
    *, group: str = "check", term: int = 1, seconds: float = 60.0, needs_probes: bool = False
) -> ManualTenure:
    """Return a tenure of `group` that lasts `seconds` from now unless it is moved; call it while a loop runs."""
    return ManualTenure(group=group, term=term, seconds=seconds, needs_probes=needs_probes)
