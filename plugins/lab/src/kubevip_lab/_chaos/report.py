"""The report of `kubevip lab chaos`, which tests a cluster with rounds of random faults and maintenance. Does no I/O.

The report exists as text, as JSON and as an SVG timeline. A `Stretch` is a period in which one node held a virtual IP.
An `Overlap` is a period in which two nodes held it. A `Step` is one injected fault.
"""

from __future__ import annotations

from itertools import cycle, pairwise
from typing import TYPE_CHECKING

from attrs import asdict, frozen

from kubevip_lab._chaos.picture import Bar, Panel, Row, picture
from kubevip_lab._rounds.show import Result
from kubevip_lab._watch.measure import longest_gap

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_lab._chaos.rounds import Round
    from kubevip_lab._chaos.schedule import Step
    from kubevip_lab._watch.measure import Overlap, Stretch

_COLOURS = ("#4477aa", "#228833", "#ccbb44", "#66ccee", "#aa3377", "#ee9944", "#777777", "#44aa99", "#882255")
_FAULT_COLOURS = {
    "term": "#bbbbbb",
    "kill": "#ee6677",
    "killall": "#cc3311",
    "freeze": "#88ccee",
    "cut": "#ddaa33",
    "partition": "#aa8844",
    "oneway": "#bbaa77",
    "poweroff": "#222222",
    "move": "#009988",
}
_RED = "#ff0000"


@frozen(kw_only=True)
class Outcome:
    """The result of a round that began `at` seconds after the start of the run. `failure` is "" if it passed.

    `outage_seconds` is the longest outage for a client of the first load balancer. `refused` counts that client's
    connections that were refused or reset.
    """

    round: Round
    at: float
    seconds: float
    outage_seconds: float
    refused: int
    failure: str

    def describe(self) -> str:
        """Return the result in one line."""
        if self.failure:
            return f"FAILED: {self.failure}"
        return f"passed; longest wait of the client {self.outage_seconds * 1000:.0f} ms, {self.refused} refused"

    def report(self) -> dict[str, object]:
        """Return the round as `--json` prints it."""
        return {
            "round": self.round.number,
            "action": self.round.action,
            "nodes": self.round.nodes,
            "at": round(self.at, 2),
            "seconds": round(self.seconds, 2),
            "outage_ms": round(self.outage_seconds * 1000, 1),
            "refused": self.refused,
            "failure": self.failure,
        }


@frozen(kw_only=True)
class ChaosReport(Result):
    """The observations between `start` and `end`, which are seconds on one clock.

    `nodes` are the initial members. `trouble` says which round failed and why, or is "". `recovery_seconds` is how long
    the nodes needed to get ready after the last repair. `ended` describes the daemons that exited unexpectedly during
    random faults, or ignored SIGTERM.
    """

    subject: str  # the name of the program under test
    nodes: tuple[str, ...]
    addresses: tuple[str, ...]
    seed: int
    start: float
    end: float
    steps: tuple[Step, ...]
    stretches: tuple[Stretch, ...]
    overlaps: tuple[Overlap, ...]
    trouble: str
    recovery_seconds: float
    ended: tuple[str, ...]
    late_seconds: float  # the longest delay of the prober itself
    rounds: tuple[Outcome, ...] = ()

    @property
    def is_good(self) -> bool:
        """Whether there was no split brain, no daemon exited unexpectedly, and every round passed."""
        return not self.overlaps and not self.ended and not self.trouble

    @property
    def seconds(self) -> float:
        """The length of the run."""
        return self.end - self.start

    def report(self) -> dict[str, object]:
        """Return the object that `--json` prints."""
        return {
            "is_good": self.is_good,
            "subject": self.subject,
            "seed": self.seed,
            "seconds": round(self.seconds, 1),
            "nodes": self.nodes,
            "faults": [str(step) for step in self.steps],
            "rounds": [outcome.report() for outcome in self.rounds],
            "addresses": [self._summarize_address(address) for address in self.addresses],
            "two_holders": [
                {**asdict(each), "start": round(each.start - self.start, 4), "end": round(each.end - self.start, 4)}
                for each in self.overlaps
            ],
            "recovery_seconds": round(self.recovery_seconds, 2),
            "trouble": self.trouble,
            "ended": self.ended,
            "watcher_late_ms": round(self.late_seconds * 1000, 1),
        }

    def summary(self) -> Iterator[str]:
        """Yield the lines of a summary for people."""
        yield f"{len(self.rounds)} rounds with {len(self.steps)} faults in {self.seconds:.0f} s, seed {self.seed}"
        for address in self.addresses:
            summary = self._summarize_address(address)
            yield (
                f"{address}: changed its holder {summary['holders']} times; no node held it for"
                f" {summary['unheld_percent']} % of the time, for {summary['longest_ms']} ms at most"
            )
        for each in self.overlaps:
            at = each.start - self.start
            hosts = " and ".join(each.hosts)
            yield f"TWO HOLDERS of {each.address}: {hosts} at {at:.4f} s for {each.seconds * 1000:.1f} ms"
        yield from self.ended
        if self.trouble:
            yield f"FAILED in {self.trouble}"
        else:
            yield f"all nodes ready again {self.recovery_seconds:.1f} s after the last repair"
        yield (
            f"{len(self.overlaps)} times two nodes held the same address"
            if self.overlaps
            else "two nodes never held the same address"
        )

    def _summarize_address(self, address: str) -> dict[str, object]:
        stretches = [each for each in self.stretches if each.address == address]
        longest, total = longest_gap(stretches, address, self.start, self.end)
        hosts = [each.host for each in sorted(stretches, key=lambda each: each.start)]
        return {
            "address": address,
            "holders": sum(before != after for before, after in pairwise(hosts)),
            "unheld_percent": round(100 * total / max(self.seconds, 1e-9), 1),
            "longest_ms": round(longest * 1000, 1),
        }

    def svg(self) -> str:
        """Return the picture: which node held each address when, the faults, and the rounds."""
        nodes = sorted({*self.nodes, *(node for outcome in self.rounds for node in outcome.round.nodes)})
        colours = dict(zip(nodes, cycle(_COLOURS), strict=False))
        panels = [
            Panel(title=address, rows=tuple(self._holding_row(address, node, colours[node]) for node in nodes))
            for address in self.addresses
        ]
        legend = tuple((colour, fault) for fault, colour in _FAULT_COLOURS.items())
        panels.append(Panel(title="faults", rows=tuple(self._fault_row(node) for node in nodes), legend=legend))
        actions = sorted({outcome.round.action for outcome in self.rounds})
        panels.append(Panel(title="rounds", rows=tuple(self._round_row(action) for action in actions)))
        title = f"{self.subject}, seed {self.seed}: " + ("two holders" if self.overlaps else "never two holders")
        return picture(title, tuple(panels), self.seconds)

    def _holding_row(self, address: str, node: str, colour: str) -> Row:
        held = [
            Bar(start=each.start - self.start, end=each.end - self.start, colour=colour, text=f"{node} holds {address}")
            for each in self.stretches
            if (each.address, each.host) == (address, node)
        ]
        overlapping = [
            Bar(start=each.start - self.start, end=each.end - self.start, colour=_RED, text=" and ".join(each.hosts))
            for each in self.overlaps
            if each.address == address and node in each.hosts
        ]
        return Row(label=node, bars=(*held, *overlapping))

    def _round_row(self, action: str) -> Row:
        bars = [
            Bar(start=it.at, end=it.at + it.seconds, colour=_RED if it.failure else _COLOURS[0], text=str(it.round))
            for it in self.rounds
            if it.round.action == action
        ]
        return Row(label=action, bars=tuple(bars))

    def _fault_row(self, node: str) -> Row:
        bars = [
            Bar(
                start=step.at,
                end=step.at if step.until is None else step.until,
                colour=_FAULT_COLOURS[step.fault],
                text=str(step),
            )
            for step in self.steps
            if step.node == node
        ]
        return Row(label=node, bars=tuple(bars))
