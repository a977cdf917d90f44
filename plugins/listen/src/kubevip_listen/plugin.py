"""Registers the command `kubevip listen`, which shows which machines answer for which addresses on a network.

Only running the command imports scapy, so the daemon never loads it.
"""

from __future__ import annotations

import argparse
import math
from ipaddress import ip_address
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip import Command, hookimpl

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip.control import Client


def _parse_seconds(text: str) -> float:
    try:
        seconds = float(text.removesuffix("s"))
    except ValueError:
        seconds = -1
    if not 0 <= seconds < math.inf:
        raise argparse.ArgumentTypeError(f"expected a number of seconds, got {text!r}")
    return seconds or math.inf


def _configure(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("ask", nargs="*", type=ip_address, metavar="ADDRESS", help="ask for it once a second; else nothing is sent")
    add("--interface", metavar="DEVICE", help="default: the interface for the first ADDRESS, or of the default route")
    add("--seconds", type=_parse_seconds, default=10.0, metavar="N", help="how long; 0: until Ctrl-C (default: 10)")
    add("--write", type=Path, metavar="FILE", help="save the frames as a capture file, for --read or Wireshark")
    add("--read", type=Path, metavar="FILE", help="read a capture file (pcap, pcapng) instead of an interface")
    add("--json", action="store_true", help="print only the summary, as JSON")


def _run(parsed: argparse.Namespace, client: Client) -> int:
    from kubevip_listen._command import listen

    return listen(parsed)


@hookimpl
def kubevip_commands() -> Iterable[Command]:
    """Provide the command."""
    summary = "show who answers for addresses on a segment, its VRRP routers, and conflicts"
    yield Command(name="listen", category="troubleshoot", summary=summary, configure=_configure, run=_run)
