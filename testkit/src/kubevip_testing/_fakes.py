"""Fakes for the tests of plugins and of the core. The test controls them, and they record their calls.

There is a fake for the `Host` (the process as a plugin sees it), for an election, for an announcer, for a proxy, and
for a tenure.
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
    """A log for tests that stores short texts such as "announce api" in order, each with the time of its recording.

    Pass a `Recorder` as the argument `record` of a fake, and compare `words` with the texts that you expect.
    """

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
    """Return a `Host` that your test can pass to a provider's `open`. The directory `state_dir` must exist."""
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
    """A fake election for any number of groups, in which your test decides whether this node leads.

    When the core cancels `campaign`, the fake takes `release_seconds` to release the group.
    """

    def __init__(self, record: Callable[[str], None] = lambda word: None, *, release_seconds: float = 0.0) -> None:
        self.candidacies: dict[str, Candidacy] = {}
        self._record = record
        self._release_seconds = release_seconds
        self._failing: dict[str, Event] = {}
        self._term = 0

    def lead(self, group: str, seconds: float, *, term: int | None = None) -> int:
        """Report that this node leads `group` for `seconds` from now, and return the reported term.

        Without `term`, the report starts a new term. To renew a lease, pass the term that an earlier call returned.
        """
        if term is None:
            self._term += 1
            term = self._term
        self.candidacies[group].report(Leading(term=term, valid_until=current_time() + seconds))
        return term

    def follow(self, group: str, leader: str | None = None, *, seconds: float = -math.inf) -> None:
        """Report that another node leads `group`, or is about to lead it.

        :param seconds: how much time this node has left to withdraw its virtual IPs in an orderly way.
        """
        self.candidacies[group].report(Following(leader=leader, valid_until=current_time() + seconds))

    def fail(self, group: str) -> None:
        """Make `campaign` for `group` raise an exception, like a real election whose storage has failed."""
        self._failing[group].set()

    async def campaign(self, candidacy: Candidacy) -> None:
        """Run until cancelled. The election reports something only when your test calls `lead` or `follow`."""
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
    """A fake announcer that changes nothing on the network, and describes its calls to the function `record`.

    The fake records "announce NAME" after a delay of `enter_seconds`, and "withdraw NAME" after a delay of
    `leave_seconds`. NAME is the name of the virtual IP.

    To make `announce` fail, set the attribute `refusal` to the exception that `announce` should raise.
    """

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
        """Pretend to make `vip` reachable. If `tenure` has already ended, raise `AnnounceError` instead."""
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
    """A fake proxy that opens no sockets, and describes its calls to the function `record`.

    The fake records the following texts, in which NAME is the name of the listener:

    - "listen NAME" when the listener opens;
    - "backends NAME COUNT" for each call of `set_backends`;
    - "drain NAME SECONDS" for each call of `set_drain`;
    - "close NAME" when the listener closes.

    To make `serve` fail, set the attribute `refusal` to the exception that `serve` should raise.
    """

    def __init__(self, record: Callable[[str], None], *, enter_seconds: float = 0.0) -> None:
        self.refusal: Exception | None = None
        self._record = record
        self._enter = enter_seconds

    @asynccontextmanager
    async def serve(self, listener: Listener, report: Callable[[ListenerHealth], None]) -> AsyncGenerator[Serving]:
        """Pretend to listen for the clients of `listener`."""
        await sleep(self._enter)
        if self.refusal is not None:
            raise self.refusal
        self._record(f"listen {listener.name}")
        try:
            yield _FakeServing(self._record, listener.name)
        finally:
            self._record(f"close {listener.name}")


class FakeStandbyProxy(FakeProxy):
    """A `FakeProxy` that can also prepare a listener before this node holds the virtual IP (`SupportsStandby`).

    In addition to the texts of `FakeProxy`, this fake records "ready NAME" when the standby begins, "unready NAME" when
    the standby ends, and "relay NAME" for each call of `Standby.relay`. NAME is the name of the listener.

    To make `Standby.listen` fail, set the attribute `deafness` to the error that `listen` should raise.
    """

    def __init__(self, record: Callable[[str], None], *, enter_seconds: float = 0.0) -> None:
        super().__init__(record, enter_seconds=enter_seconds)
        self.deafness: ProxyError | None = None
        self.reports: dict[str, Callable[[ListenerHealth], None]] = {}

    @asynccontextmanager
    async def stand_by(self, listener: Listener, report: Callable[[ListenerHealth], None]) -> AsyncGenerator[Standby]:
        """Pretend to prepare `listener`, so that it is ready to listen."""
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
    """A tenure that your test can renew or end.

    To announcers and proxies, this object looks like a real `Tenure`.
    """

    def __init__(
        self, *, group: str = "check", term: int = 1, seconds: float = 60.0, needs_probes: bool = False
    ) -> None:
        super().__init__(group, term, current_time() + seconds, needs_probes=needs_probes)

    def renew(self, seconds: float) -> None:
        """Make the tenure end `seconds` from now, as a renewal of the lease does."""
        self._move(current_time() + seconds)

    def set_rank(self, rank: int | None, *, is_draining: bool = False) -> None:
        """Set the tenure's `rank` and `is_draining`, as a report from a real election does."""
        self._set_rank(rank, is_draining)

    def end(self) -> None:
        """End the tenure permanently, without cancelling the tasks that use the tenure.

        This simulates a process that was paused: when the process continues, its tasks are still running although its
        tenure has ended.
        """
        self._move(-math.inf)


def make_tenure(
    *, group: str = "check", term: int = 1, seconds: float = 60.0, needs_probes: bool = False
) -> ManualTenure:
    """Return a tenure that your test controls.

    The tenure ends `seconds` from now, unless your test calls its `renew` or `end`. Call this function while an event
    loop is running, because the tenure uses the loop's clock.
    """
    return ManualTenure(group=group, term=term, seconds=seconds, needs_probes=needs_probes)
