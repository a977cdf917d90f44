"""`kubevip lab connections`: shows what happens to open TCP connections when the holder of the virtual IP fails.

The command opens connections on five paths, which the output calls "ways": three kinds of load balancer, a server on
the holder itself, and direct server return (DSR). It injects a fault, and then counts the connections that survive,
that get FIN or RST, and that hang. The hosts are network namespaces on this machine.
"""

from __future__ import annotations

import resource
from contextlib import closing, contextmanager
from time import monotonic
from typing import TYPE_CHECKING

from attrs import define, evolve, frozen

from kubevip.errors import KubevipError
from kubevip_lab._network.host import IPV6_SUBNET
from kubevip_lab._network.lab import IPV6_VIP, VIP
from kubevip_lab._network.network import SUBNET
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.round import START_SECONDS, wait_until_ready
from kubevip_lab._rounds.show import Result, table_line
from kubevip_lab._subjects.kubevip import Kubevip, group_name
from kubevip_lab._watch.talks import KINDS, Talks
from kubevip_lab._watch.watch import open_watch

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Sequence
    from ipaddress import IPv4Address, IPv6Address

    from kubevip_lab._network.lab import Lab, Plan
    from kubevip_lab._rounds.show import Show
    from kubevip_lab._watch.talks import End
    from kubevip_lab._watch.watch import Watch

#: The port of each path from a client to a server: three kinds of load balancer, a server on the holder, and DSR.
PORT_BY_PATH = {"tcp": 81, "http": 82, "nft": 83, "holder": 84, "direct": 85}
#: Not a fault of `lab failover`: a backend is added, and then the address moves twice.
GROW = "grow"

_BACKEND_PORT = PORT_BY_PATH["direct"]
_KEYS = {
    "tcp": "type: tcp",
    "http": "type: http",
    "nft": "type: tcp, proxy: nft",
    "direct": "type: tcp, proxy: nft, nft: {direct: true}",
}
_INTERVAL_SECONDS = 0.01
#: The minimum age of the connections at the fault. The holder lists its connections only once a second.
_AGE_SECONDS = 3.0
_HEADINGS = ("FAULT", "WAY", "GO ON", "TOLD", "HANG", "LAST TOLD")
_WIDTHS = (33, 6, 5, 5, 5, 9)


@frozen(kw_only=True)
class Outcome:
    """What happened to the connections of one path (`way`, such as "http") after one fault.

    `told` counts the clients that received FIN or RST, the last of them `told_ms` after the failover. `hung` counts the
    clients that neither got a reply nor were notified in time.
    """

    fault: str
    way: str
    survived: int
    told: int
    hung: int
    told_ms: float

    @property
    def is_good(self) -> bool:
        """Whether no client hung, and DSR lost no connection."""
        return not self.hung and not (self.way == "direct" and self.told)


@frozen(kw_only=True)
class Connections(Result):
    """The result of `kubevip lab connections`."""

    outcomes: tuple[Outcome, ...]

    @property
    def is_good(self) -> bool:
        """Whether every outcome is good."""
        return all(it.is_good for it in self.outcomes)

    def summary(self) -> tuple[str]:
        """Return the verdict."""
        wrong = [f"{it.way} after {it.fault}" for it in self.outcomes if not it.is_good]
        if wrong:
            return (f"clients hung, or direct server return lost connections: {', '.join(wrong)}",)
        return ("no client hung, and direct server return lost no connection",)


@frozen(kw_only=True)
class Download:
    """A DSR download during a power failure: its size, its longest pause, and whether it survived."""

    megabytes: float
    pause_ms: float
    has_survived: bool

    def describe(self) -> str:
        """Return one line for people."""
        if not self.has_survived:
            return "a download by direct server return broke when the holder lost its power"
        return (
            f"a download by direct server return went on through a power cut, after a pause of {self.pause_ms:.0f} ms"
        )


def add_balancers(plan: Plan, paths: Sequence[str], *, is_ipv6: bool = False) -> Plan:
    """Return the plan with a load balancer for each of `paths`, which are keys of `PORT_BY_PATH`."""
    plan = evolve(plan, more_vips=(IPV6_VIP,) if is_ipv6 else (), is_one_group=True)
    lines: list[str] = []
    for path in paths:
        if path not in _KEYS:  # "holder" is a server on the node itself
            continue
        addresses = list(plan.backends.values())
        if path == "direct":  # the fault "grow" adds the last backend later
            addresses = addresses[:-1]
        backends = ", ".join(_write_backend(it, is_ipv6=is_ipv6) for it in addresses)
        where = f"port: {PORT_BY_PATH[path]}, bindTo: [{group_name(1 if is_ipv6 else 0)}]"
        lines.append(f"- {{name: {path}, {_KEYS[path]}, {where}, backends: [{backends}]}}")
    return evolve(plan, more_balancers=tuple(lines), has_ipv6=is_ipv6)


def _write_backend(address: IPv4Address, *, is_ipv6: bool) -> str:
    return f"{{address: '{IPV6_SUBNET[int(address)] if is_ipv6 else address}', port: {_BACKEND_PORT}}}"


@define
class _Experiment:
    """The running test network: the ARP and ping probers (`watch`), and the TCP clients and servers (`talks`)."""

    lab: Lab
    watch: Watch
    talks: Talks
    vip: IPv4Address | IPv6Address
    timeout: float

    def wait(self, seconds: float, until: Callable[[], bool] = lambda: False) -> bool:
        """Keep the traffic going for `seconds`, or until `until()` is true. Return whether it became true."""

        def tick() -> bool:
            self.talks.tick()
            return until()

        return self.watch.pump(seconds, tick)

    def open(self, client: str, ways: Sequence[str], kinds: Sequence[str]) -> list[End]:
        """Open a connection of each kind on each path in `ways`."""
        host = self.lab.network.hosts[client]
        try:
            ends = [self.talks.connect(host, self.vip, PORT_BY_PATH[way], way, kind) for way in ways for kind in kinds]
        except OSError as error:
            raise KubevipError(f"a client could not connect to {self.vip}: {error}") from error
        if not self.wait(self.timeout, lambda: all(it.heard_at for it in ends)):
            raise KubevipError(f"no answer on the ways {', '.join({it.way for it in ends if not it.heard_at})}")
        return ends

    def wait_until_shared(self, holder: str, listed: int) -> None:
        """Wait a few seconds, and then until each other node knows at least `listed` of the holder's connections.

        The holder sends the list of its connections to the other nodes, so that the next holder can reset them.
        """
        subject = self.lab.subject
        end = monotonic() + self.timeout
        assert isinstance(subject, Kubevip)
        self.wait(_AGE_SECONDS)
        while monotonic() < end and any(subject.count_listed(it) < listed for it in self.lab.nodes if it != holder):
            self.wait(1.0)

    def inject_fault(self, fault: str, holder: str) -> tuple[str, float]:
        """Inject a fault. Return the new holder and the time of its first ARP reply."""
        began = monotonic()
        answers = self.watch.probers["arp"]
        FAULTS[fault].inject(self.lab, holder)

        def find_others() -> list[tuple[str, float]]:
            named = ((self.lab.node_of(it.by) or "", it.received) for it in answers.since(began))
            return [(node, received) for node, received in named if node != holder]

        if not self.wait(self.timeout, lambda: bool(find_others())):
            raise KubevipError(f"no node took over from {holder} within {self.timeout:.0f} s")
        return find_others()[0]


@contextmanager
def _open_experiment(lab: Lab, vip: IPv4Address | IPv6Address, timeout: float) -> Generator[_Experiment]:
    _, maximum = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (maximum, maximum))
    with closing(Talks()) as talks, open_watch(lab, _INTERVAL_SECONDS) as watch:
        for name in lab.backends:
            lab.network.park(name, vip)
            talks.serve(lab.network.hosts[name], _BACKEND_PORT)
        for name in lab.nodes:
            lab.network.forward(name)
            talks.serve(lab.network.hosts[name], PORT_BY_PATH["holder"])
        with watch.reading(talks.fileno(), talks.read):
            yield _Experiment(lab, watch, talks, vip, timeout)


def measure_connections(
    lab: Lab, show: Show, *, faults: Sequence[str], count: int, timeout: float, is_ipv6: bool, has_nat: bool
) -> Connections:
    """For each fault, open `count` connections on each path, inject the fault, and count the outcomes.

    :raises KubevipError: when the nodes are not ready in time, or none takes over.
    """
    outcomes: list[Outcome] = []
    with _open_experiment(lab, IPV6_VIP if is_ipv6 else VIP, timeout) as experiment:
        client = _add_nat(lab, experiment.vip) if has_nat else lab.client.name
        for fault in faults:
            holder = wait_until_ready(lab, experiment.watch, max(timeout, START_SECONDS))
            ends = experiment.open(client, [*PORT_BY_PATH], [KINDS[number % len(KINDS)] for number in range(count)])
            experiment.wait_until_shared(holder, len(ends) - count)
            if fault == GROW:
                _add_backend(lab, is_ipv6=is_ipv6)
                experiment.wait(_AGE_SECONDS)
                _, failover_at = experiment.inject_fault("move", holder)
                experiment.inject_fault("move", wait_until_ready(lab, experiment.watch, timeout))
            else:
                _, failover_at = experiment.inject_fault(fault, holder)
            found = _count_outcomes(experiment, fault, ends, failover_at)
            description = "a backend added, two moves" if fault == GROW else f"{holder} {FAULTS[fault].done}"
            if not outcomes:
                show.report_progress(table_line(_HEADINGS, _WIDTHS))
            for outcome in found:
                show.report_progress(table_line(_row(description, outcome), _WIDTHS))
            outcomes += found
            experiment.talks.hang_up()
            if fault != GROW:
                FAULTS[fault].repair(lab, holder)
    return Connections(outcomes=tuple(outcomes))


def download_through_power_cut(lab: Lab, timeout: float) -> Download:
    """Cut the holder's power during a DSR download.

    :raises KubevipError: as `measure_connections`.
    """
    with _open_experiment(lab, VIP, timeout) as experiment:
        holder = wait_until_ready(lab, experiment.watch, START_SECONDS)
        (end,) = experiment.open(lab.client.name, ["direct"], ["download"])
        experiment.wait(0.5)
        experiment.inject_fault("poweroff", holder)
        enough = end.received_bytes + 2_000_000  # more than the data in flight
        experiment.wait(timeout, lambda: end.received_bytes > enough or bool(end.ended_at))
        megabytes = round(end.received_bytes / 1e6, 1)
        pause_ms = round(1000 * end.longest_silence, 1)
        return Download(megabytes=megabytes, pause_ms=pause_ms, has_survived=end.received_bytes > enough)


def _count_outcomes(experiment: _Experiment, fault: str, ends: Sequence[End], failover_at: float) -> list[Outcome]:
    """Wait for the clients that get FIN or RST without sending. Then test whether the other connections work.

    `ends` has the client side of each connection. A client that learns of the failure only when it sends a request
    counts as hung, because an idle client would have waited forever.
    """
    experiment.wait(experiment.timeout, lambda: all(it.ended_at or it.way == "direct" for it in ends))
    told = {it for it in ends if it.ended_at}
    experiment.talks.ask()
    experiment.wait(experiment.timeout, lambda: all(it.ended_at or it.has_answered for it in ends))
    outcomes: list[Outcome] = []
    for way in PORT_BY_PATH:
        own = [it for it in ends if it.way == way]
        survived = sum(it.has_answered and not it.ended_at for it in own)
        times = [it.ended_at for it in told & {*own}]
        told_ms = round(1000 * (max([failover_at, *times]) - failover_at), 1)
        hung = len(own) - survived - len(times)
        outcomes.append(Outcome(fault=fault, way=way, survived=survived, told=len(times), hung=hung, told_ms=told_ms))
    return outcomes


def _row(description: str, it: Outcome) -> tuple[str, ...]:
    return description, it.way, str(it.survived), str(it.told), str(it.hung), f"{it.told_ms:.0f} ms" if it.told else ""


def _add_nat(lab: Lab, vip: IPv4Address | IPv6Address) -> str:
    """Add a client that reaches `vip` through a router with NAT; return its name."""
    for name, number in (("nat", 6), ("home", 7)):
        lab.network.add_host(name, SUBNET[number])
        if vip.version == 6:
            lab.network.add_ipv6(name)
    lab.network.translate("home", "nat", vip)
    return "home"


def _add_backend(lab: Lab, *, is_ipv6: bool) -> None:
    """Add the last backend to the DSR load balancer, which is the last entry of each configuration."""
    assert isinstance(lab.subject, Kubevip)
    added = _write_backend(lab.network.hosts[lab.backends[-1]].address, is_ipv6=is_ipv6)
    for file in lab.subject.files:
        if not (text := file.read_text()).endswith(f"{added}]}}\n"):
            file.write_text(text.removesuffix("]}\n") + f", {added}]}}\n")
    lab.subject.reload()
