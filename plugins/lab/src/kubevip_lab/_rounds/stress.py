"""`kubevip lab many --stress`: checks that no virtual IP moves during edits, status requests and full CPU load.

No fault is injected, so any election or lost lease is a failure.
"""

from __future__ import annotations

import sys
from itertools import cycle
from time import monotonic
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_lab._network.host import DEVICE
from kubevip_lab._network.lab import VIP
from kubevip_lab._subjects.kubevip import group_name

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip_lab._network.host import Host
    from kubevip_lab._rounds.show import Show
    from kubevip_lab._subjects.kubevip import Kubevip
    from kubevip_lab._watch.pinger import Pinger

CHANGE_SECONDS = 15.0
STATUS_SECONDS = 2.0
"""The intervals between changes of all nodes' files, and between calls of `status --json`."""

_REPORT_SECONDS = 60.0
_ANSWER_SECONDS = 30.0
_EXTRA_ADDRESS = f"- {{name: spare, address: {VIP - 1}, interface: {DEVICE}, group: {group_name(0)}}}\n"


@frozen(kw_only=True)
class Stress:
    """The outcome of `seconds` of stress.

    `changes` counts the configuration changes that the nodes applied. `statuses` and `failed_statuses` count the status
    requests that succeeded and failed. `terms` counts elections, and `lapses` counts lost tenures and late fence
    renewals. `moved` counts the addresses that have another holder at the end, and `doubles` the probes that two nodes
    answered. `lost_pings` counts unanswered pings; about a thousand are sent each second.
    """

    seconds: float
    changes: int
    statuses: int
    failed_statuses: int
    terms: int
    lapses: int
    moved: int
    doubles: int
    lost_pings: int

    @property
    def is_good(self) -> bool:
        """Whether the nodes kept their addresses and answered all the while."""
        return not (self.failed_statuses or self.terms or self.lapses or self.moved or self.doubles)

    def __str__(self) -> str:
        return (
            f"{self.seconds:.0f} s of stress, {self.changes} changed files, {self.statuses} statuses"
            f" ({self.failed_statuses} failed): {self.terms} elections, {self.lapses} lapsed leases,"
            f" {self.moved} addresses moved, {self.lost_pings} pings lost, two holders {self.doubles} times"
        )


def run_stress(nodes: Kubevip, client: Host, show: Show, pinger: Pinger, seconds: float) -> Stress:
    """Put nodes that hold all their addresses under stress for `seconds`.

    :raises KubevipError: a daemon does not answer when the lab reads its counts.
    """
    first = nodes.counters()
    newest = first
    holders = list(pinger.holders)
    changes = 0
    lapses = 0
    state_dirs = cycle(nodes.state.values())
    answers = list[bool]()
    reported_at = began = monotonic()
    pinger.begin(began)
    with client.spinning():
        while (changed_at := monotonic()) < began + seconds:
            for file in nodes.files:
                _toggle_extra_address(file)
            while (now := monotonic()) < min(changed_at + CHANGE_SECONDS, began + seconds):
                answers.append(_read_status(client, pinger, next(state_dirs)))
                pinger.pump(now + STATUS_SECONDS - monotonic())
            before = newest
            newest = nodes.counters()
            changes += sum(before.configured_at[node] != at for node, at in newest.configured_at.items())
            lapses += len(newest.lapses_since(before))
            if now >= reported_at + _REPORT_SECONDS:
                reported_at = now
                show.report_progress(f"{nodes.name}: {now - began:.0f} s, {lapses} lapsed leases")
    return Stress(
        seconds=round(monotonic() - began, 1),
        changes=changes,
        statuses=answers.count(True),
        failed_statuses=answers.count(False),
        terms=newest.term - first.term,
        lapses=lapses,
        moved=sum(before != after for before, after in zip(holders, pinger.holders, strict=True)),
        doubles=len(pinger.doubles),
        lost_pings=max(pinger.open_probes, 0),
    )


def _toggle_extra_address(file: Path) -> None:
    """Add an address to a file that ends with its virtual IPs, or take it out again."""
    text = file.read_text()
    new = file.with_suffix(".new")
    new.write_text(text.removesuffix(_EXTRA_ADDRESS) if text.endswith(_EXTRA_ADDRESS) else text + _EXTRA_ADDRESS)
    new.replace(file)


def _read_status(client: Host, pinger: Pinger, state: Path) -> bool:
    """Run `kubevip status --json` while the pinger continues. Return whether the command succeeded."""
    with client.start([sys.executable, "-P", "-m", "kubevip", "status", "--json", "--state-dir", str(state)]) as reader:
        pinger.pump(_ANSWER_SECONDS, lambda: reader.poll() is not None)
        reader.kill()
    return reader.returncode == 0
