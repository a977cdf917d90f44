"""Runs `kubevip listen`, which shows which machines answer for which IP addresses on a network segment.

The command reads ARP, neighbour discovery and VRRP packets from an interface or a capture file. It prints each new
claim of an address, each VRRP router and each conflict as it appears, and a summary at the end.
"""

from __future__ import annotations

import json
import sys
from contextlib import nullcontext, suppress
from datetime import datetime
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

from attrs import asdict

from kubevip.errors import KubevipError
from kubevip.status import aligned
from kubevip_listen._capture import capture
from kubevip_listen._frames import find_device, read_capture, read_frame, writing_capture
from kubevip_listen._segment import Segment

if TYPE_CHECKING:
    import argparse
    from collections.abc import Iterator, Sequence

    from kubevip import IPAddress

_LAST_SECOND = 1 << 35  # a corrupt capture file may contain any timestamp


def listen(options: argparse.Namespace) -> int:
    """Capture live traffic or read a capture file. Return exit status 1 if two machines claim one address.

    :raises KubevipError: the interface or a file cannot be used.
    """
    if options.read is not None and (options.ask or options.interface or options.write):
        raise KubevipError("--read takes no ADDRESS, --interface or --write")
    if options.read is not None:
        frames = read_capture(options.read)
    else:
        device = options.interface or find_device(next(iter(options.ask), None))
        frames = capture(device, options.seconds, options.ask)
        print(f"listening on {device}; Ctrl-C ends it", file=sys.stderr, flush=True)
    segment = Segment()
    with writing_capture(options.write) if options.write else nullcontext() as save, suppress(KeyboardInterrupt):
        for frame in frames:
            if save is not None:
                save(frame)
            message = read_frame(frame)
            if message is None:
                continue
            for line in segment.hear(message):
                if not options.json:
                    print(f"{datetime.fromtimestamp(float(frame.time) % _LAST_SECOND):%T.%f}"[:-3], line, flush=True)
    summary = summarize(segment, options.ask)
    print(json.dumps(summary, indent=2) if options.json else "\n".join(_render(summary, segment)))
    return int(bool(segment.conflicts))


def summarize(segment: Segment, asked: Sequence[IPAddress]) -> dict[str, Any]:  # Any: JSON
    """Return the addresses, routers and conflicts of a segment, as JSON."""
    addresses = sorted(segment.claimants, key=lambda it: (":" in it, ip_address(it).packed))
    return {
        "addresses": [
            {"address": address, "hardware_address": hardware_address, **asdict(claimant)}
            for address in addresses
            for hardware_address, claimant in segment.claimants[address].items()
        ],
        "routers": [
            asdict(it.advertisement, filter=lambda key, _: key.name != "password")
            | {"has_password": bool(it.advertisement.password), "adverts": it.count}
            for _, it in sorted(segment.routers.items())
        ],
        "conflicts": [asdict(conflict) for conflict in segment.conflicts],
        "unanswered": [str(it) for it in asked if str(it) not in segment.claimants],
        "dropped": segment.dropped,
    }


def _render(summary: dict[str, Any], segment: Segment) -> Iterator[str]:
    """Yield the summary as lines of text."""
    claims = [
        (it["address"], it["hardware_address"], it["answers"], it["announcements"]) for it in summary["addresses"]
    ]
    yield from _align(("ADDRESS", "HARDWARE ADDRESS", "ANSWERS", "ANNOUNCEMENTS"), claims)
    routers = [
        (it.router_id, it.source, it.version, f"{it.interval_seconds:g} s", it.priority, " ".join(it.addresses))
        for it in (router.advertisement for _, router in sorted(segment.routers.items()))
    ]
    yield from _align(("VRRP ID", "SOURCE", "VERSION", "INTERVAL", "PRIORITY", "ADDRESSES"), routers)
    yield from (f"no other machine answers for {address}" for address in summary["unanswered"])
    yield from map(str, segment.conflicts)
    if segment.dropped:
        yield f"{segment.dropped} messages were not counted: too many addresses or routers"
    if not (claims or routers or summary["unanswered"]):
        yield "no answer, announcement or advertisement was received; name an ADDRESS to ask for it"


def _align(heading: Sequence[str], rows: Sequence[Sequence[object]]) -> Iterator[str]:
    """Yield a blank line and a table with aligned columns, or nothing if there are no rows."""
    if not rows:
        return
    yield ""
    yield from aligned([heading, *([str(cell) for cell in row] for row in rows)])
