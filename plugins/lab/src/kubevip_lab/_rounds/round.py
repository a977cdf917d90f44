"""Runs one round of a failover test: injects a fault, waits for the failover, repairs the fault, and measures.

The fault hits the holder. Probers on other hosts send pings, ARP and HTTP requests all the time, and `Watch.pump`
collects their replies while this module waits. `lab.subject` is the program under test.
"""

from __future__ import annotations

from contextlib import ExitStack
from datetime import UTC, datetime
from time import monotonic
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.errors import KubevipError
from kubevip_lab._programs.record import CLOSED, LATE, REFUSED
from kubevip_lab._rounds.busyness import busy_note
from kubevip_lab._watch.measure import Silence, longest_silence, two_holders_seconds

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_lab._network.lab import Lab
    from kubevip_lab._rounds.faults import Fault
    from kubevip_lab._watch.watch import Watch

HOLD_SECONDS = 0.5
"""The default time between a failover and the repair of its fault."""

#: The first start on a busy machine takes longer than any failover, because the nodes wait before they take a new
#: Lease.
START_SECONDS = 30.0

_MAX_UNREAD = 1000  # a third of a second, at the shortest interval
_STEADY_SECONDS = 0.3  # for how long replies must arrive before the state counts as stable
_MAX_SETTLE_SECONDS = 5.0  # on a busy machine the probers themselves may be too slow for a while
_BEFORE_SECONDS = 0.2  # replies from this long before the fault are kept
_PAUSE_SECONDS = 0.05  # between two status requests
_REPORT_SECONDS = 4.0
_AFTER_SECONDS = 0.3  # the measurement continues this long after the nodes are ready again
_FLUSH_SECONDS = 0.1  # longer than a prober buffers its records
_STAY_SECONDS = 3.0  # after this time, the old holder may count as the new one


@frozen(kw_only=True)
class Round:
    """The effect of one fault as the client saw it. Durations are in milliseconds.

    - `at`: the wall-clock time of the fault, in the format of the nodes' logs.
    - `holder_after`: the new holder, or None if no node took over in time.
    - `outage_ms`: the longest time without an ICMP reply between the fault and its repair. It began `outage_after_ms`
      after the fault.
    - `tcp_outage_ms`, `tcp_outage_after_ms`: the same for HTTP requests on new connections.
    - `follower_outage_ms`: the worst ICMP outage that the other nodes saw.
    - `repair_outage_ms`: the client's longest ICMP or HTTP outage after the repair.
    - `two_holders_ms`: for how long two hosts answered ARP for the address (split brain), including the repair.
    - `unanswered`: the probers that still got too few replies seconds after the failover.
    - `refused`: the number of new connections that were refused or reset.
    - `ended`: how many of the `kept_open` connections received FIN or RST, the last one `ended_ms` after the fault.
    - `prober_late_ms`: the longest delay of a prober itself, which limits the accuracy of all other values.
    """

    fault: str
    at: str
    holder_before: str
    holder_after: str | None
    outage_ms: float
    outage_after_ms: float
    tcp_outage_ms: float
    tcp_outage_after_ms: float
    follower_outage_ms: float
    repair_outage_ms: float
    two_holders_ms: float
    unanswered: tuple[str, ...]
    refused: int
    kept_open: int
    ended: int
    ended_ms: float
    prober_late_ms: float

    @property
    def is_good(self) -> bool:
        """Whether the address was taken over, answers every client, and never had two holders."""
        return not self.trouble

    @property
    def trouble(self) -> str:
        """The problem of this round, for people; "" when it was good."""
        if self.holder_after is None:
            return "no node took over"
        if self.two_holders_ms > 0:
            return f"two nodes answered for {self.two_holders_ms:.0f} ms"
        return f"too few answers to {' and '.join(self.unanswered)}" if self.unanswered else ""


def wait_until_ready(
    lab: Lab, watch: Watch, seconds: float, report_line: Callable[[str], None] = lambda text: None
) -> str:
    """Wait until one node holds the address, clients get replies and all nodes are ready. Return the holder.

    `report_line` is called every few seconds with the reason for waiting.

    :raises KubevipError: the nodes are not ready within `seconds`, or a daemon has exited.
    """
    end = monotonic() + seconds
    last_reported = ""

    def is_stable_or_daemon_exited() -> bool:
        return any(daemon.pid is None for daemon in lab.subject.daemons.values()) or (
            len(watch.macs(_STEADY_SECONDS)) == 1 and not watch.unanswered(_STEADY_SECONDS, lab.nodes)
        )

    while True:
        is_steady = watch.pump(min(max(end - monotonic(), 0.0), _REPORT_SECONDS), is_stable_or_daemon_exited)
        lab.subject.revive()
        for node, daemon in lab.subject.daemons.items():
            if daemon.pid is None:
                raise KubevipError(f"{lab.subject.name} on {node} has ended with status {daemon.exit_status}")
        # `pump` has read more answers since its last check, and this process may be so late that all of them are old.
        macs = watch.macs(_STEADY_SECONDS)
        holder = next((lab.node_of(mac) for mac in macs), "")
        trouble = lab.subject.trouble() if is_steady and len(macs) == 1 else describe_unreadiness(lab, watch)
        if not trouble and holder in lab.nodes:
            return str(holder)
        if monotonic() >= end:
            trouble = trouble or f"{holder or 'an unknown host'} answers for the address, and is not a node"
            raise KubevipError(f"the nodes were not ready within {seconds:.0f} s: {trouble}{busy_note()}")
        if trouble and trouble != last_reported:
            report_line(f"still waiting: {trouble}")
            last_reported = trouble
        watch.pump(_PAUSE_SECONDS)


def describe_unreadiness(lab: Lab, watch: Watch) -> str:
    """Return why the nodes are not ready, as far as can be seen from outside."""
    unread = watch.unread
    if unread > _MAX_UNREAD:  # the answers read so far are out of date
        return f"this machine is too busy: the lab has not yet read {unread} answers"
    macs = watch.macs(_STEADY_SECONDS)
    if len(macs) != 1:
        trouble = lab.subject.trouble() or "the nodes report no problem"
        return f"{len(macs)} hosts answer ARP requests for the address; {trouble}"
    return f"too few answers to {' and '.join(watch.unanswered(_STEADY_SECONDS, lab.nodes))}"


def run_round(
    lab: Lab,
    watch: Watch,
    fault: Fault,
    holder: str,
    timeout: float,
    *,
    keep_open: int = 0,
    hold: float = HOLD_SECONDS,
    report_line: Callable[[str], None] = lambda text: None,
) -> Round:
    """Inject `fault` into the holder, wait for the failover, repair the fault, and wait until all nodes are ready.

    The nodes must be ready at the start. The repair comes 0.3 s plus `hold` seconds after the failover. `report_line`
    receives the progress messages.

    :raises KubevipError: when the nodes are not ready within `timeout` seconds after the repair.
    """
    probers = watch.probers
    others = [node for node in lab.nodes if node != holder]
    with ExitStack() as stack:
        held = stack.enter_context(watch.held(keep_open)) if keep_open else None
        started = monotonic()
        at = datetime.now(UTC)
        watch.forget(started - _BEFORE_SECONDS)
        report_line(f"{holder} {fault.done}")
        fault.inject(lab, holder)

        def find_new_holder() -> str | None:
            names = {lab.node_of(mac) for mac in watch.macs(_STEADY_SECONDS)}
            may_be_the_same = fault.may_stay and monotonic() - started > _STAY_SECONDS
            return next((name for name in names if name != holder or may_be_the_same), None)

        has_failed_over = watch.pump(
            timeout, lambda: find_new_holder() is not None and not watch.unanswered(_STEADY_SECONDS)
        )
        after = find_new_holder() if has_failed_over else None
        report_line(f"{after} answers now" if after else f"no node took over from {holder} within {timeout:.0f} s")
        watch.pump(hold)
        watch.pump(_MAX_SETTLE_SECONDS, lambda: not has_failed_over or not watch.unanswered(_STEADY_SECONDS, others))
        ended = [each.received for each in held.since(started, CLOSED)] if held else []

    unanswered = watch.unanswered(_STEADY_SECONDS, others)
    repaired = monotonic()
    report_line(f"{holder} {fault.undone}; waiting until all nodes are ready")
    fault.repair(lab, holder)
    wait_until_ready(lab, watch, timeout)
    watch.pump(_AFTER_SECONDS)
    finished = monotonic()
    watch.pump(_FLUSH_SECONDS)

    def silence(name: str, start: float, end: float) -> Silence:
        return longest_silence(probers[name].since(0), start, end)

    outage = silence("icmp", started, repaired)
    tcp_outage = silence("http", started, repaired)
    followers = [silence(f"icmp {node}", started, repaired).seconds for node in others]
    late = [each.received - each.sent for prober in probers.values() for each in prober.since(started, LATE)]
    return Round(
        fault=fault.name,
        at=at.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
        holder_before=holder,
        holder_after=after,
        outage_ms=_milliseconds(outage.seconds),
        outage_after_ms=_milliseconds(outage.start - started),
        tcp_outage_ms=_milliseconds(tcp_outage.seconds),
        tcp_outage_after_ms=_milliseconds(tcp_outage.start - started),
        follower_outage_ms=_milliseconds(max(followers, default=0.0)),
        repair_outage_ms=_milliseconds(max(silence(name, repaired, finished).seconds for name in ("icmp", "http"))),
        unanswered=unanswered,
        two_holders_ms=_milliseconds(two_holders_seconds(probers["arp"].since(0), watch.interval)),
        refused=len(probers["http"].since(started, REFUSED)),
        kept_open=keep_open,
        ended=len(ended),
        ended_ms=_milliseconds(max(ended) - started if ended else 0.0),
        prober_late_ms=_milliseconds(max(late, default=0.0)),
    )


def _milliseconds(seconds: float) -> float:
    return round(seconds * 1000, 1)
