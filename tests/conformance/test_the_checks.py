"""The checks find what they are for: each broken implementation fails with the duty that it breaks."""

from __future__ import annotations

import sys
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from ipaddress import IPv4Address
from pathlib import Path
from threading import Thread  # noqa: TID251 -- an election that reports from one has to be found
from types import ModuleType
from typing import Any

import anyio.lowlevel
import pytest
from anyio import CancelScope, create_task_group, current_time, sleep, sleep_forever
from anyio.abc import TaskGroup
from attrs import define, evolve, field, frozen

from kubevip import (
    Candidacy,
    CheckResult,
    Desired,
    Feed,
    Following,
    Group,
    Health,
    Leading,
    Place,
    Problem,
    Target,
    Tenure,
    VirtualIP,
)
from kubevip.errors import AnnounceError, KubevipError, SourceError
from kubevip.testing import (
    Edits,
    Store,
    Wire,
    check_agent,
    check_announcer,
    check_election,
    check_handover,
    check_health_check,
    check_observer,
    check_plugin,
    check_source,
    make_tenure,
)

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


def opening(service: Any) -> Callable[[], AbstractAsyncContextManager[Any]]:
    @asynccontextmanager
    async def make() -> AsyncGenerator[Any]:
        yield service() if isinstance(service, type) or callable(service) else service

    return make


# Elections


@define
class Lease:
    """Who holds what until when, as a server keeps it; `terms` grows."""

    holder: object = None
    until: float = 0.0
    terms: int = 0

    def take(self, who: object) -> bool:
        if self.holder is not who and self.until > current_time():
            return False
        if self.holder is not who:
            self.terms += 1
        self.holder, self.until = who, current_time() + 2.5
        return True


class LeaseElection:
    """A good election on a lease; `broken` names the duty that it breaks."""

    terms = 0

    def __init__(self, leases: dict[str, Lease], broken: str = "") -> None:
        self._leases, self._broken = leases, broken

    async def campaign(self, candidacy: Candidacy) -> None:
        lease, me = self._leases.setdefault(candidacy.group, Lease()), object()
        if self._broken == "returns":
            return
        if self._broken == "raises":
            raise KubevipError("the server is gone")
        try:
            await self._stand(candidacy, lease, me)
        finally:
            if lease.holder is me and self._broken != "keeps":
                lease.holder, lease.until = None, 0.0
            with CancelScope(shield=True):
                await sleep(5.0 if self._broken == "slow" else 0.1)

    async def _stand(self, candidacy: Candidacy, lease: Lease, me: object) -> None:
        while True:
            asked = current_time()
            if lease.take(me) or self._broken == "overlaps":
                await self._report(candidacy, lease, asked)
            else:
                candidacy.report(Following())
            await sleep(3.0 if self._broken == "late" else 0.5)

    async def _report(self, candidacy: Candidacy, lease: Lease, asked: float) -> None:
        until = {"clock": time.monotonic() + 1e6, "past": asked - 1.0}.get(self._broken, asked + 2.0)
        now = Leading(term=7 if self._broken == "repeats" else lease.terms, valid_until=until)
        if self._broken == "thread":
            other = Thread(target=candidacy.report, args=(now,))
            other.start()
            other.join()
        else:
            candidacy.report(now)
        if self._broken == "flickers":
            candidacy.report(Following())


async def test_check_accepts_a_good_election() -> None:
    leases: dict[str, Lease] = {}
    await check_election(opening(lambda: LeaseElection(leases)))
    await check_handover([opening(lambda: LeaseElection(leases)) for _ in range(3)])


@pytest.mark.parametrize(
    ("broken", "message"),
    [
        ("repeats", r"duty 2 .* term 7 of 'check-a' came back"),
        ("clock", r"duty 3 .* before its end"),
        ("past", r"duty 3 .* before its end"),
        ("late", r"duty 1 .* was not renewed before its end"),
        ("flickers", r"duty 1 .* (was followed by Following|did not lead)"),
        ("thread", r"duty 1 .* was reported from another thread"),
        ("slow", r"duty 5 .* it took 5"),
        ("returns", r"duty 5 .* returned without being cancelled"),
    ],
)
async def test_check_names_what_an_election_breaks(broken: str, message: str) -> None:
    leases: dict[str, Lease] = {}
    with pytest.raises(AssertionError, match=message):
        await check_election(opening(lambda: LeaseElection(leases, broken)))


async def test_check_shows_the_own_error_of_an_election() -> None:
    with pytest.raises(ExceptionGroup) as caught:
        await check_election(opening(lambda: LeaseElection({}, "raises")))
    assert caught.group_contains(KubevipError, match="the server is gone")


class LateElection:
    """Reports once more after it has returned."""

    tasks: TaskGroup

    async def campaign(self, candidacy: Candidacy) -> None:
        async def later() -> None:
            await sleep(0.2)
            candidacy.report(Following())

        try:
            term = 0
            while True:
                candidacy.report(Leading(term=term, valid_until=current_time() + 2.0))
                await sleep(0.5)
        finally:
            self.tasks.start_soon(later)

    @classmethod
    @asynccontextmanager
    async def open(cls) -> AsyncGenerator[LateElection]:
        election = cls()
        async with create_task_group() as election.tasks:
            yield election


@pytest.mark.parametrize(("broken", "message"), [(LateElection, r"duty 6 .* had returned")])
async def test_check_names_an_election_that_reports_too_late(broken: Any, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        await check_election(broken.open)


@pytest.mark.parametrize(
    ("broken", "message"),
    [("overlaps", "held 'check' at the same time"), ("keeps", r"nobody but node \d led 'check' within 1 s")],
)
async def test_check_names_nodes_that_do_not_hand_over(broken: str, message: str) -> None:
    leases: dict[str, Lease] = {}
    with pytest.raises(AssertionError, match=message):
        await check_handover(
            [opening(lambda: LeaseElection(leases, broken)) for _ in range(3)], lead_within_seconds=1.0
        )


@define
class Server:
    """A store of locks that forgets them when it restarts. A request and its answer take 10 ms each."""

    locks: dict[str, Lease] = field(factory=dict)
    cut: set[int] = field(factory=set)
    started: float = -1e9
    terms: int = 0

    async def take(self, node: int, group: str, who: object, *, waits_after_start: bool) -> int | None:
        await sleep(0.01)
        if node in self.cut:
            raise TimeoutError
        lease = self.locks.setdefault(group, Lease())
        is_taken = (current_time() - self.started > 2.5 or not waits_after_start) and lease.take(who)
        await sleep(0.01)
        return lease.terms if is_taken else None

    @asynccontextmanager
    async def cut_off(self, node: int) -> AsyncGenerator[None]:
        self.cut.add(node)
        yield
        self.cut.remove(node)

    async def restart(self) -> None:
        self.locks, self.started = {}, current_time()


class ServerElection:
    """A good election on such a server; `broken` names the mistake that only a fault of the check shows."""

    def __init__(self, server: Server, node: int, broken: str) -> None:
        self._server, self._node, self._broken = server, node, broken

    async def campaign(self, candidacy: Candidacy) -> None:
        server, broken, me, term = self._server, self._broken, object(), None
        try:
            while True:
                asked = current_time()
                try:
                    found = await server.take(self._node, candidacy.group, me, waits_after_start=broken != "hasty")
                except TimeoutError:
                    if broken == "raises":
                        raise
                    if broken == "gives up":
                        await sleep_forever()
                    found = term if broken == "hopes" else None
                if found is None:
                    term = None
                    candidacy.report(Following())
                else:
                    server.terms += term is None  # stands for a counter that outlives the server
                    term = term or (found if broken == "forgets terms" else server.terms)
                    since = current_time() if broken == "from the answer" else asked
                    candidacy.report(Leading(term=term, valid_until=since + (12.5 if broken == "overlong" else 2.0)))
                await sleep(0.5)
        finally:
            if (lease := server.locks.get(candidacy.group)) and lease.holder is me:
                lease.holder, lease.until = None, 0.0


async def run_nodes(broken: str) -> None:
    server = Server()
    makes = [opening(ServerElection(server, node, broken)) for node in range(3)]
    await check_handover(makes, store=Store(cut_off=server.cut_off, restart=server.restart))


async def test_check_accepts_nodes_that_outlast_every_fault() -> None:
    await run_nodes("")


@pytest.mark.parametrize(
    ("broken", "message"),
    [
        ("overlong", r"duty 3 .* at the same time when node \d was halted"),
        ("from the answer", r"duty 3 .* at the same time when node \d was halted"),
        ("hopes", r"duty 3 .* at the same time when node \d was cut off"),
        ("raises", r"duty 4 .* raised TimeoutError"),
        ("gives up", r"duty 4 .* after the store could be reached again"),
        ("hasty", r"duty 7 .* at the same time after a restart of the store"),
        ("forgets terms", r"duty 2 .* came back"),
    ],
)
async def test_check_names_what_an_election_breaks_in_a_fault(broken: str, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        await run_nodes(broken)


# Announcers

VIP = VirtualIP(name="api", address=IPv4Address("192.0.2.1"), group="api")
IMPOSSIBLE = evolve(VIP, name="web", address=IPv4Address("192.0.2.2"), interface="nosuch0")


@define
class Network:
    """What the world sees of the address."""

    is_up: bool = False
    sent: int = 0

    async def reachable(self) -> bool:
        return self.is_up

    async def disturb(self) -> None:
        self.is_up = False

    @property
    def wire(self) -> Wire:
        return Wire(is_reachable=self.reachable, count_sent=lambda: self.sent, disturb=self.disturb)


class WiredAnnouncer:
    """A good announcer that renews twice a second; `broken` names what it does wrong."""

    def __init__(self, network: Network, broken: str = "") -> None:
        self._network, self._broken = network, broken

    @asynccontextmanager
    async def announce(self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]) -> AsyncGenerator[None]:
        if vip.interface == "nosuch0" and self._broken != "accepts":
            if self._broken == "nameless":
                raise AnnounceError("no such device")
            raise AnnounceError(f"{vip.name}: {vip.address}: there is no device {vip.interface}")
        if tenure.remaining_seconds <= 0 and self._broken != "too late":
            raise AnnounceError(f"{vip.name}: the tenure is over")
        try:
            await sleep(0.1)
            self._network.is_up, self._network.sent = True, self._network.sent + 1
            if self._broken == "half-way":
                await sleep(0.1)
        except BaseException:
            self._network.is_up = self._broken == "half-way"
            raise
        try:
            async with create_task_group() as tg:
                tg.start_soon(self._renew, tenure)
                yield
                tg.cancel_scope.cancel()
        finally:
            with CancelScope(shield=True):
                await sleep(5.0 if self._broken == "slow" else 0.1)
            self._network.is_up = self._broken == "leaves it"

    async def _renew(self, tenure: Tenure) -> None:
        while True:
            await sleep(0.5)
            if tenure.remaining_seconds > 0 or self._broken == "goes on":
                self._network.sent += 1
                self._network.is_up = self._network.is_up or self._broken != "does not repair"


async def run_announcer(broken: str) -> None:
    network = Network()
    await check_announcer(opening(lambda: WiredAnnouncer(network, broken)), VIP, network.wire, impossible=IMPOSSIBLE)


async def test_check_accepts_a_good_announcer() -> None:
    await run_announcer("")


@pytest.mark.parametrize(
    ("broken", "message"),
    [
        ("leaves it", r"duty 1 .* api still answers after it was cancelled while it was held"),
        ("half-way", r"duty 1 .* api still answers after it was cancelled after"),
        ("slow", r"duty 1 .* leaving took 5"),
        ("does not repair", r"duty 2 .* did not come back"),
        ("goes on", r"duty 3 .* renewals of api within the 2 s after its tenure ended"),
        ("too late", r"duty 3 .* in a tenure that was over"),
        ("accepts", r"duty 4 .* was accepted"),
        ("nameless", r"duty 4 .* names neither web nor 192.0.2.2"),
    ],
)
async def test_check_names_what_an_announcer_breaks(broken: str, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        await run_announcer(broken)


# Sources


@define
class Text:
    """What a source reads."""

    number: int = 1
    is_good: bool = True
    is_away: bool = False

    @asynccontextmanager
    async def away(self) -> AsyncGenerator[None]:
        self.is_away = True
        yield
        self.is_away = False

    def change(self) -> None:
        self.number += 1

    def spoil(self) -> None:
        self.is_good = False

    def mend(self) -> None:
        self.is_good = True

    @property
    def desired(self) -> Desired:
        return Desired(groups=(Group(name=f"g{self.number}", election="single"),))

    @property
    def edits(self) -> Edits:
        return Edits(change=self.change, touch=lambda: None, spoil=self.spoil, mend=self.mend, away=self.away)


class PollingSource:
    def __init__(self, text: Text, broken: str = "") -> None:
        self._text, self._broken = text, broken
        if broken == "loads another":
            self.load = lambda: (Desired(), ())

    async def run(self, feed: Feed) -> None:
        seen: tuple[int, bool] | None = None
        if self._broken == "silent":
            await sleep_forever()
        try:
            while True:
                if self._text.is_away:
                    await self._miss_the_server(feed)
                now = (self._text.number, self._text.is_good)
                if now != seen and (seen is None or self._broken != "deaf"):
                    if self._text.is_good or self._broken == "publishes the bad":
                        feed.publish(self._text.desired)
                    if not self._text.is_good and self._broken != "hides the bad":
                        why = [Problem(place=Place(file="" if self._broken == "placeless" else "x"), message="bad")]
                        feed.reject(why)
                seen = now
                await sleep(0.1)
        finally:
            with CancelScope(shield=True):
                await sleep(5.0 if self._broken == "slow" else 0.0)

    async def _miss_the_server(self, feed: Feed) -> None:
        if self._broken == "empties":
            feed.publish(Desired())
        if self._broken == "hangs":
            await sleep_forever()
        raise ConnectionError if self._broken == "raises another" else SourceError("the server is away")


async def test_check_accepts_a_good_source() -> None:
    text = Text()
    await check_source(opening(lambda: PollingSource(text)), text.edits)


@pytest.mark.parametrize(
    ("broken", "message"),
    [
        ("silent", r"whole snapshots.* nothing was published within 5 s; rejected: nothing"),
        ("deaf", r"whole snapshots.* a change was not published"),
        ("hides the bad", r"tells all problems.* nothing was rejected"),
        ("publishes the bad", r"tells all problems.* it published something unreadable"),
        ("placeless", r"tells all problems.* a problem has no place"),
        ("slow", r"until cancelled.* it went on for 5"),
        ("loads another", r"SupportsLoad.* it loaded"),
        ("empties", r"server is away.* without its server"),
        ("hangs", r"server is away.* a change was not published"),
        ("raises another", r"server is away.* not a SourceError"),
    ],
)
async def test_check_names_what_a_source_breaks(broken: str, message: str) -> None:
    text = Text()
    with pytest.raises(AssertionError, match=message):
        await check_source(opening(lambda: PollingSource(text, broken)), text.edits)


# Entry modules

GOOD = '''
from contextlib import asynccontextmanager
from attrs import frozen
from kubevip import Provider, hookimpl

@frozen(kw_only=True)
class Config:
    """What users write."""
    size: int = 1
    """How large, in bytes."""

@asynccontextmanager
async def open_it(config, host):
    yield object()

THING = Provider(name="thing", summary="A thing", config=Config, open=open_it)

@hookimpl
def kubevip_proxies():
    yield THING
'''
PROTOCOLS = GOOD.replace("open=open_it", 'open=open_it, protocols=("tcp",)')


@frozen
class Written:
    """A module in a directory that can be imported."""

    folder: Path = field()

    def module(self, name: str, text: str) -> ModuleType:
        (self.folder / f"{name}.py").write_text(text)
        from importlib import import_module

        return import_module(name)


@pytest.fixture
def written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Written:
    monkeypatch.syspath_prepend(str(tmp_path))
    return Written(tmp_path)


@pytest.mark.process
def test_check_accepts_a_good_entry_module(written: Written) -> None:
    assert check_plugin(written.module("thing_good", PROTOCOLS)).names == (("proxy", "thing"),)


@pytest.mark.process
@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("thing_deaf", GOOD, "protocols of 'thing' is empty"),
        ("thing_dumb", PROTOCOLS.replace('    """How large, in bytes."""', ""), "Config says nothing of size"),
        ("thing_ssl", "import ssl\n" + PROTOCOLS, "importing thing_ssl loads ssl, which is heavy"),
        ("thing_foreign", "import pytest\n" + PROTOCOLS, "loads .*pytest.*; import them inside open_x"),
        ("thing_identity", PROTOCOLS.replace("kw_only=True", "kw_only=True, eq=False"), "Config compares by identity"),
        ("thing_hook", PROTOCOLS.replace("kubevip_proxies", "kubevip_proxys"), "hook that does not exist"),
        ("thing_bare", PROTOCOLS.replace("@hookimpl", ""), "lacks the @hookimpl marker"),
        (
            "thing_open",
            PROTOCOLS.replace("(config, host)", "(config)"),
            r"open of 'thing' is called with \(config, host",
        ),
        (
            "thing_empty",
            PROTOCOLS.replace("    yield THING", "    return ()"),
            "no hook of thing_empty yields anything",
        ),
        ("thing_lines", PROTOCOLS.replace('"A thing"', '"A\\nthing"'), "the summary of 'thing' is"),
    ],
)
def test_check_names_what_an_entry_module_breaks(written: Written, name: str, text: str, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        check_plugin(written.module(name, text))
    assert name in sys.modules


async def test_test_moves_and_ends_a_tenure_by_hand() -> None:
    tenure, heard = make_tenure(group="api", term=3, seconds=10), list[float]()
    tenure.follow(heard.append)
    assert (tenure.group, tenure.term) == ("api", 3)
    assert tenure.remaining_seconds == pytest.approx(10)
    tenure.renew(20)
    assert tenure.remaining_seconds == pytest.approx(20)
    tenure.end()
    assert tenure.remaining_seconds == -float("inf")
    assert len(heard) == 2


# Health checks


class Thermometer:
    """A health check of what the test says; `broken` names the duty that it breaks."""

    def __init__(self, broken: str = "") -> None:
        self.is_well, self.is_silent, self._broken = True, False, broken

    async def probe(self, target: Target) -> CheckResult:
        await sleep(0.01)
        if self.is_silent and self._broken != "hasty":
            with CancelScope(shield=self._broken == "stubborn"):
                await sleep(5 if self._broken == "stubborn" else 1e9)
        if self.is_well or self._broken == "blind":
            return CheckResult(is_good=self._broken != "gloomy")
        if self._broken == "raises":
            raise KubevipError("refused")
        if self._broken == "sleepy":
            await sleep(60)
        reasons = {"mute": "", "wordy": "refused\nby the kernel"}
        return CheckResult(is_good=False, reason=reasons.get(self._broken, "refused"))

    async def spoil(self) -> None:
        self.is_well = False

    async def mend(self) -> None:
        self.is_well, self.is_silent = True, False

    async def hang(self) -> None:
        self.is_silent = True


async def checked(it: Thermometer) -> None:
    await check_health_check(opening(lambda: it), spoil=it.spoil, mend=it.mend, hang=it.hang)


async def test_check_accepts_a_good_health_check() -> None:
    await checked(Thermometer())


@pytest.mark.parametrize(
    ("broken", "message"),
    [
        ("gloomy", "the target is healthy, and it said"),
        ("blind", "says whether the target is healthy.* the target is unhealthy, and it said"),
        ("raises", "it raised KubevipError: refused"),
        ("mute", "did not say why"),
        ("wordy", "more than one line"),
        ("sleepy", "no answer within 5 s"),
        ("hasty", "it returned although the target does not respond"),
        ("stubborn", "so it ends when it is cancelled.* when cancelled"),
    ],
)
async def test_check_finds_a_broken_health_check(broken: str, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        await checked(Thermometer(broken))


# Agents and observers


@frozen
class Worker:
    """A good agent and observer; `broken` names what it does wrong."""

    broken: str

    async def run(self, report: Callable[[Health], None]) -> None:
        report("well" if self.broken == "reports a text" else Health())
        try:
            await (anyio.lowlevel.checkpoint() if self.broken == "returns" else sleep_forever())
        finally:
            with CancelScope(shield=True):
                await sleep(9 if self.broken == "slow" else 0)

    def notify(self, event: Any) -> None:
        if self.broken == "blocks":
            time.sleep(0.3)  # noqa: TID251 -- the fault
        if self.broken == "knows all events":
            assert event.fields

    @asynccontextmanager
    async def open(self) -> AsyncGenerator[Worker]:
        yield self
        await sleep(9 if self.broken == "slow" else 0)


@pytest.mark.parametrize("check", [check_agent, check_observer])
async def test_check_accepts_a_good_agent_and_observer(check: Any) -> None:
    await check(Worker("").open)


@pytest.mark.parametrize(
    ("check", "broken", "message"),
    [
        (check_agent, "returns", r"runs until cancelled.* returned without being cancelled"),
        (check_agent, "slow", r"runs until cancelled.* went on for 9"),
        (check_agent, "reports a text", r"reports a Health.* it reported 'well'"),
        (check_observer, "blocks", r"does not block.* events 'leading' take over"),
        (check_observer, "knows all events", r"takes any event.* 'of-a-later-version'"),
        (check_observer, "slow", r"closes in bounded time.* it took 9"),
    ],
)
async def test_check_names_what_an_agent_or_observer_breaks(check: Any, broken: str, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        await check(Worker(broken).open)
