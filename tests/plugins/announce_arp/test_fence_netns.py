"""The fence against a real kernel: a frozen or late process answers nobody once its leadership is over."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from tests.plugins.announce_arp.fence_rig import GATE, PACKED, make_fence

from kubevip_announce_arp._address.fence.fence import GROUPS_WITH_CHAINS, Fence
from kubevip_announce_arp._address.fence.keys import Renewal
from kubevip_announce_arp._address.fence.orders import Orders
from kubevip_announce_arp._address.fence.tables import GATES, table_name
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_netfilter.nftables_writer import WriterSocket

pytestmark = pytest.mark.netns

Wire = Any  # the class of conftest
Shell = Any  # the function `run` of conftest
ROUNDS = 12
HOLDER = Path(__file__).with_name("holder.py")


class Answer(NamedTuple):
    """An answer came between these two times: on a busy machine it may lie in the socket for long."""

    kind: str
    earliest: float
    latest: float


class Watch:
    """Asks for the addresses all the time and notes when an answer came, and when an address was last asked for."""

    def __init__(self, wire: Wire) -> None:
        self._wire = wire
        self.answers: list[Answer] = []

    def watch(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        next_probe, heard_at = 0.0, time.monotonic()
        while (now := time.monotonic()) < until:
            if now >= next_probe:
                next_probe = now + 0.003
                self._wire.send(self._wire.arp(1, "10.9.0.2", "10.9.0.100"))
                self._wire.send(self._wire.solicitation("2001:db8:9::100"))
                for address in PACKED:
                    self._wire.send(self._wire.echo(address))
            self._wire.wait(0.003)
            since, heard_at = heard_at, time.monotonic()
            for frame in self._wire.heard():
                self._note(frame, since)

    def _note(self, frame: bytes, since: float) -> None:
        for packed in PACKED.values():
            if kind := self._wire.what(frame, packed):
                self.answers.append(Answer(kind, since, time.monotonic()))


def tenures(log: Path) -> list[tuple[float, float]]:
    """From when until when the holder led, by its own words."""
    found: list[tuple[float, float]] = []
    for line in log.read_text().splitlines():
        word, *numbers = line.split()
        if word == "lead":
            found.append((float(numbers[0]), float(numbers[1])))
        else:
            found[-1] = found[-1][0], float(numbers[0])
    return found


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_frozen_holder_falls_silent_before_its_lease_ends(wire: Wire, tmp_path: Path, backend: str) -> None:
    log = tmp_path / "log"
    rounds = ROUNDS if backend == "asyncio" else 5
    holder = subprocess.Popen([sys.executable, HOLDER, log, tmp_path, backend])
    watch = Watch(wire)
    margins: list[float] = []
    try:
        while not log.exists() or len(log.read_text().splitlines()) < 10:
            assert holder.poll() is None
            watch.watch(0.1)
        for number in range(rounds):
            watch.watch(0.15 + 0.012 * number)  # the freeze falls on another moment of the heartbeat each time
            assert {answer.kind for answer in watch.answers[-40:]} == {"arp", "ndp", "ping"}
            os.kill(holder.pid, signal.SIGSTOP)
            watch.watch(0.3)
            frozen = tenures(log)[-1][1]
            margins.append(frozen - max(answer.earliest for answer in watch.answers))
            os.kill(holder.pid, signal.SIGCONT)
            while tenures(log)[-1][1] <= frozen:  # until it leads again; bounded by the timeout of the test
                watch.watch(0.1)
            watch.watch(0.2)
    finally:
        os.kill(holder.pid, signal.SIGKILL)
        holder.wait()
    led = tenures(log)
    outside = [
        (kind, round(earliest - max((until for start, until in led if start <= latest), default=0.0), 4))
        for kind, earliest, latest in watch.answers
        if not any(start <= latest and earliest <= until for start, until in led)
    ]
    assert outside == []
    assert len(led) >= rounds + 1
    assert min(margins) > 0, margins


def test_killed_holder_is_silent_when_its_lease_ends(wire: Wire, tmp_path: Path) -> None:
    log = tmp_path / "log"
    holder = subprocess.Popen([sys.executable, HOLDER, log, tmp_path, "asyncio"])
    watch = Watch(wire)
    while not log.exists() or len(log.read_text().splitlines()) < 20:
        assert holder.poll() is None
        watch.watch(0.1)
    assert watch.answers
    os.kill(holder.pid, signal.SIGKILL)
    holder.wait()
    until = tenures(log)[-1][1]
    watch.watch(0.5)
    assert max(answer.earliest for answer in watch.answers) <= until


with_own_and_shared_chains = pytest.mark.parametrize("others", [0, GROUPS_WITH_CHAINS], ids=["own", "shared"])


@pytest.mark.timed
def test_fence_reports_a_late_renewal(wire: Wire, shell: Shell) -> None:
    fence = make_fence()
    assert fence.renew({"api": time.monotonic() + 0.5}).opened == {"api"}
    time.sleep(0.6)  # noqa: TID251 this tests the kernel's own clock
    renewal = fence.renew({"api": time.monotonic() + 5})
    assert renewal == Renewal(opened=frozenset({"api"}), lapsed=frozenset({"api"}))


def test_fence_drops_everything_until_it_is_opened(wire: Wire, shell: Shell) -> None:
    fence = make_fence()
    shell("ip address add 10.9.0.100/32 dev e0; ip address add 2001:db8:9::100/128 dev e0 nodad")
    assert wire.answers("10.9.0.100") == set()
    assert wire.answers("2001:db8:9::100") == set()
    fence.renew({"api": time.monotonic() + 5})
    assert wire.answers("10.9.0.100") == {"arp", "ping"}
    assert wire.answers("2001:db8:9::100") == {"ndp", "ping"}
    fence.close(["api"])
    assert wire.answers("10.9.0.100") == set()
    assert wire.answers("2001:db8:9::100") == set()


def test_follower_does_not_answer_a_probe(wire: Wire, shell: Shell) -> None:
    make_fence()
    shell("ip address add 10.9.0.100/32 dev e0")
    wire.send(wire.arp(1, "0.0.0.0", "10.9.0.100"))
    wire.wait(0.2)
    assert [frame for frame in wire.heard() if wire.what(frame, PACKED["10.9.0.100"])] == []


def test_follower_does_not_claim_the_address_when_it_asks(wire: Wire, shell: Shell) -> None:
    fence = make_fence()
    shell("ip address add 10.9.0.100/32 dev e0; ip address add 2001:db8:9::100/128 dev e0 nodad")
    asks = "ping -c1 -W1 -I 10.9.0.100 10.9.0.77 || true; ping -6 -c1 -W1 -I 2001:db8:9::100 2001:db8:9::77 || true"
    wire.heard()
    shell(asks)
    assert [frame for frame in wire.heard() if claims(frame)] == []
    fence.renew({"api": time.monotonic() + 5})
    shell(asks.replace("77", "78"))  # for a neighbour that it has just asked for thrice, the kernel asks no more
    assert len({frame[12:14] for frame in wire.heard() if claims(frame)}) == 2


def claims(frame: bytes) -> bool:
    """Whether a frame claims one of the addresses."""
    if frame[12:14] == b"\x08\x06":
        return frame[28:32] == PACKED["10.9.0.100"]
    return frame[12:14] == b"\x86\xdd" and frame[54] == 135 and frame[22:38] == PACKED["2001:db8:9::100"]


def test_fence_leaves_other_addresses_alone(wire: Wire) -> None:
    make_fence()
    assert wire.answers("10.9.0.1") == {"arp", "ping"}
    assert wire.answers("2001:db8:9::1") == {"ndp", "ping"}


@with_own_and_shared_chains
def test_fence_passes_traffic_that_a_follower_routes(wire: Wire, shell: Shell, others: int) -> None:
    make_fence(others=others)
    shell("sysctl -q -w net.ipv4.ip_forward=1; ip neighbour replace 10.9.0.100 lladdr 02:00:00:00:00:99 dev e0")
    wire.send(wire.echo("10.9.0.100"))
    deadline = time.monotonic() + 2
    seen = False
    while not seen and time.monotonic() < deadline:
        wire.wait(0.1)
        seen = any(frame[:6] == bytes.fromhex("020000000099") for frame in wire.heard())
    assert seen


def test_nft_lists_the_rules_of_a_fence(wire: Wire, shell: Shell) -> None:
    fence = make_fence("two-words")
    fence.renew({"api": time.monotonic() + 5})
    listing = shell("nft list table inet kubevip_fence_two_words")
    assert "10.9.0.100 : goto g0" in listing
    assert "fib daddr type local drop" in listing


def test_kernel_renews_other_groups_when_one_ran_out(wire: Wire) -> None:
    fence = make_fence()
    fence.add([("web", socket.inet_aton("10.9.0.101"))])
    now = time.monotonic()
    fence.renew({"api": now + 0.5, "web": now + 5})
    time.sleep(0.6)  # noqa: TID251 this tests the kernel's own clock
    renewal = fence.renew({"api": time.monotonic() - 1, "web": time.monotonic() + 5})
    assert renewal.opened == {"web"}
    now = time.monotonic()
    fence.renew({"api": now + 0.5, "web": now + 5})
    time.sleep(0.6)  # noqa: TID251 this tests the kernel's own clock
    now = time.monotonic()
    renewal = fence.renew({"api": now + 5, "web": now + 5})
    assert renewal == Renewal(opened=frozenset({"api", "web"}), lapsed=frozenset({"api"}))


def test_renewal_restores_a_removed_table(wire: Wire, shell: Shell) -> None:
    fence = make_fence()
    now = time.monotonic()
    assert fence.renew({"api": now + 5}).opened == {"api"}
    shell("nft delete table inet kubevip_fence_test")
    assert fence.renew({"api": time.monotonic() + 5}).opened == {"api"}
    assert fence.installs == 2
    assert "10.9.0.100" in shell("nft list map inet kubevip_fence_test group4")


def test_fence_takes_a_thousand_addresses_in_one_transaction(wire: Wire, shell: Shell) -> None:
    fence = make_fence()
    fence.add(("api", socket.inet_aton(f"10.20.{n // 250}.{n % 250 + 1}")) for n in range(1000))
    assert fence.renew({"api": time.monotonic() + 5}).opened == {"api"}
    assert shell("nft list set arp kubevip_fence_test claims").count("10.20.") == 1000
    fence.install()
    assert shell("nft list set arp kubevip_fence_test claims").count("10.20.") == 1000


@with_own_and_shared_chains
def test_one_renewal_opens_all_groups_of_a_lease(wire: Wire, shell: Shell, others: int) -> None:
    fence = make_fence(others=others)
    fence.add([("web", socket.inet_aton("10.9.0.101"))])
    shell("ip address add 10.9.0.100/32 dev e0; ip address add 10.9.0.101/32 dev e0")
    shell("ip address add 2001:db8:9::100/128 dev e0 nodad")
    fence.lead({"api": GATE, "web": GATE})
    assert wire.answers("10.9.0.100") == set()
    assert fence.renew({GATE: time.monotonic() + 5}).opened == {GATE}
    assert wire.answers("10.9.0.100") == wire.answers("10.9.0.101") == {"arp", "ping"}
    assert wire.answers("2001:db8:9::100") == {"ndp", "ping"}
    fence.close(["api"])
    assert fence.renew({GATE: time.monotonic() + 5}).opened == {GATE}
    assert wire.answers("10.9.0.100") == wire.answers("2001:db8:9::100") == set()
    assert wire.answers("10.9.0.101") == {"arp", "ping"}
    assert fence.renew({"api": time.monotonic() + 5}).opened == {"api"}  # by itself, after another election
    assert wire.answers("10.9.0.100") == {"arp", "ping"}
    fence.renew({GATE: time.monotonic() + 0.1})
    time.sleep(0.15)  # noqa: TID251 this tests the kernel's own clock
    assert wire.answers("10.9.0.101") == set()


@with_own_and_shared_chains
def test_groups_of_a_lease_pass_after_tables_were_removed(wire: Wire, shell: Shell, others: int) -> None:
    fence = make_fence(others=others)
    shell("ip address add 10.9.0.100/32 dev e0")
    fence.lead({"api": GATE})
    fence.renew({GATE: time.monotonic() + 5})
    shell("nft delete table inet kubevip_fence_test; nft delete table arp kubevip_fence_test")
    assert fence.renew({GATE: time.monotonic() + 5}).opened == {GATE}
    assert wire.answers("10.9.0.100") == {"arp", "ping"}
    assert fence.installs == 2


def test_fence_needs_few_chains_for_thousands_of_groups(wire: Wire, shell: Shell) -> None:
    """With chains for each group, the tables would not fit the one transaction that puts them back."""
    fence = make_fence(others=GROUPS_WITH_CHAINS)
    fence.add((f"g{n}", socket.inet_aton(f"10.20.{n // 250}.{n % 250 + 1}")) for n in range(3000))
    fence.lead({f"g{n}": GATE for n in range(3000)})
    fence.install()
    fence.close(f"g{n}" for n in range(1000))
    listing = shell("nft list table arp kubevip_fence_test")
    assert listing.count(f"goto g{GATES[0]}") == 2000
    assert listing.count("chain g") == GROUPS_WITH_CHAINS + 3


def test_next_version_closes_a_parked_address_of_a_gate(wire: Wire, shell: Shell) -> None:
    before = make_fence(others=GROUPS_WITH_CHAINS)
    shell("ip address add 10.9.0.100/32 dev e0")
    before.park({PACKED["10.9.0.100"]: True})
    before.lead({"api": GATE})
    before.renew({GATE: time.monotonic() + 5})
    after = Fence(WriterSocket(table_name("test")))
    assert after.adopt(before.describe())
    assert "arp" in wire.answers("10.9.0.100")
    after.close(["api"])
    assert "arp" not in wire.answers("10.9.0.100")
    assert "10.9.0.100" not in shell("nft list map inet kubevip_fence_test group4")


@with_own_and_shared_chains
def test_address_stays_fenced_when_it_changes_its_group(wire: Wire, shell: Shell, others: int) -> None:
    fence = make_fence(others=others)
    shell("ip address add 10.9.0.100/32 dev e0")
    fence.add([("web", PACKED["10.9.0.100"])])
    fence.discard([("api", PACKED["10.9.0.100"])])
    fence.lead({"api": GATE})
    fence.renew({GATE: time.monotonic() + 5})
    assert wire.answers("10.9.0.100") == set()
    fence.lead({"web": GATE})
    fence.renew({GATE: time.monotonic() + 5})
    assert "arp" in wire.answers("10.9.0.100")


@contextmanager
def refused_commit(is_applied):
    """Expect the body to fail at its first order or transaction; if that `is_applied`, only the answer is lost."""

    def refusing(real):
        def refuse(owner, steps, **keywords):
            if not steps:
                return True
            if is_applied:
                real(owner, steps, **keywords)
            raise OSError("no memory")

        return refuse

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(NftablesSocket, "commit", refusing(NftablesSocket.commit))
        patch.setattr(Orders, "carry_out", refusing(Orders.carry_out))
        with pytest.raises(OSError, match="no memory"):
            yield


@with_own_and_shared_chains
@pytest.mark.parametrize("is_applied", [False, True])
def test_fence_closes_a_refused_group_before_it_renews_its_gate(wire, shell, others, is_applied) -> None:
    fence = make_fence(others=others)
    shell("ip address add 10.9.0.100/32 dev e0")
    fence.lead({"api": GATE})
    fence.renew({GATE: time.monotonic() + 5})
    with refused_commit(is_applied):
        fence.close(["api"])
    assert fence.renew({GATE: time.monotonic() + 5}).opened == {GATE}
    assert wire.answers("10.9.0.100") == set()


@with_own_and_shared_chains
@pytest.mark.parametrize("is_applied", [False, True])
def test_fence_unties_a_group_whose_tying_was_refused(wire, shell, others, is_applied) -> None:
    fence = make_fence(others=others)
    shell("ip address add 10.9.0.100/32 dev e0")
    with refused_commit(is_applied):
        fence.lead({"api": GATE})
    assert fence.renew({GATE: time.monotonic() + 5}).opened == {GATE}
    assert wire.answers("10.9.0.100") == set()
    fence.lead({"api": GATE})
    assert wire.answers("10.9.0.100") == {"arp", "ping"}
    assert fence.installs == 1  # new tables would have silenced all other groups
