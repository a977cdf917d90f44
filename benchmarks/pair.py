"""Compares a pair from `kubevip init --pair` with a pair of keepalived: its outages, and the longest pause to survive.

`make bench-pair`, or python benchmarks/pair.py [--json FILE] [--rounds N] [--subjects NAME...] [--jobs N]. Needs root
and keepalived, and takes about a minute for each subject and round.

The method is that of `disturbances.py`. keepalived is drained by a `track_file`, which has the effect of a failed
check. The pause begins just before an advertisement is due, which is the worst moment.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from attrs import evolve
from disturbances import HELD, OUTAGES, PAIRS, Disturbance, compare, open_site
from report import Row, argument_parser, print_markdown, publish, row

from kubevip.control import Client
from kubevip_lab._network.lab import Lab
from kubevip_lab._rounds.faults import FAULTS, Fault
from kubevip_lab._subjects.kubevip import Kubevip

PAUSE = Disturbance("holder", 2, HELD, pauses=True, is_at_worst_phase=True)


def set_drained(lab: Lab, node: str, *, is_drained: bool) -> None:
    if isinstance(lab.subject, Kubevip):
        Client(lab.subject.state[node]).request("drain", {"undo": not is_drained})
    else:
        lab.subject.daemons[node].log.with_suffix(".drained").write_text(f"{is_drained:d}\n")


DRAIN = Fault(
    name="drain",
    done="drained",
    undone="no longer drained",
    inject=partial(set_drained, is_drained=True),
    repair=partial(set_drained, is_drained=False),
)


def measure(name: str, rounds: int) -> Sequence[Row]:
    """Return the rows of one subject. Runs in a sandbox."""
    faults = {"drain": DRAIN, **{case: FAULTS[fault] for case, fault in OUTAGES.items()}}
    with open_site(name) as site:
        broken = sum(site.breaks_connections(PAUSE) for _ in range(rounds))
        rows = [row("pause of 2 s", [broken], f"of {rounds} rounds broken")]
        for case, fault in faults.items():
            rows.append(row(f"outage: {case}", [site.measure_outage(fault) for _ in range(rounds)], "ms"))
    return [evolve(each, subject=name) for each in rows]


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=3)
    parser.add_argument("--subjects", nargs="+", choices=PAIRS, default=PAIRS)
    parser.add_argument("--jobs", type=int, default=1, help="how many subjects run side by side")
    options = parser.parse_args()
    measured = compare(partial(measure, rounds=options.rounds), options.subjects, PAIRS[0], options.jobs)
    publish(measured, options.json)
    print_markdown(measured)
