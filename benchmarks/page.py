"""Measure what the status page costs a node with 1,000 addresses and 1,000 load balancers, and whether heartbeats wait.

`make bench-page`, or python benchmarks/page.py [--json FILE] [--rounds N] [--count N]. The page is asked for again and
again, with all that is behind it but the network. Beside that a task wakes every millisecond, as a heartbeat would: how
late it is then, and how late without the page, alternately. Needs nothing, touches nothing.
"""

from __future__ import annotations

import sys

sys.path.append(sys.path.pop(0))  # http.py beside this file would hide the module http

import time
from collections.abc import Mapping
from functools import partial
from ipaddress import IPv4Address

import anyio
from anyio import create_task_group, current_time, sleep, to_thread
from report import Row, argument_parser, publish, row

from kubevip import Backend, BackendHealth, ListenerHealth, Snapshot
from kubevip._contract.snapshot import ListenerStatus, VipStatus
from kubevip_daemon._process.node import SWITCH_SECONDS
from kubevip_daemon._process.status import status_of
from kubevip_observing.server import OK, Request
from kubevip_web import _site
from kubevip_web._facts.history import History
from kubevip_web._site import Site

TICK_SECONDS = 0.001
REQUEST = Request(headers={"host": "127.0.0.1", "accept-encoding": "gzip"})


def snapshot_of(count: int) -> Snapshot:
    """Return the state of a node that holds so many addresses, with a load balancer and two backends on each."""
    places = [IPv4Address("10.0.0.0") + number for number in range(count)]
    backends = tuple(BackendHealth(backend=Backend(address=f"10.9.0.{number}", port=80)) for number in (1, 2))
    health = ListenerHealth(connections=7, backends=backends)
    return Snapshot(
        node="n1",
        vips=[VipStatus(name=f"vip{it}", address=it, group=f"vip{it}", is_held=True, held_since=1.0) for it in places],
        listeners=[
            ListenerStatus(name=f"lb{it}", on=f"{it}:80", proxy="tcp", is_listening=True, health=health)
            for it in places
        ],
    )


async def measure(count: int, rounds: int) -> list[Row]:
    """Ask for the page `rounds` times, and wait as long without it."""
    snapshot = snapshot_of(count)

    async def tell() -> Mapping[str, object]:
        return await to_thread.run_sync(partial(status_of, snapshot, {}))

    site = Site("n1", tell, History(began_at=0.0), lambda: None, 0)
    took: list[float] = []
    used: list[float] = []
    late: dict[bool, list[float]] = {True: [], False: []}
    is_asked = False

    async def tick() -> None:
        while True:
            due = current_time() + TICK_SECONDS
            await sleep(TICK_SECONDS)
            late[is_asked].append((current_time() - due) * 1e3)

    async with create_task_group() as tasks:
        assert (await site.answer(REQUEST)).status == OK
        tasks.start_soon(tick)
        for _ in range(rounds):
            is_asked = True
            began = time.perf_counter()
            cpu = time.process_time()
            await site.answer(REQUEST)
            took.append((time.perf_counter() - began) * 1e3)
            used.append((time.process_time() - cpu) * 1e3)
            is_asked = False
            await sleep(took[-1] / 1e3)
        tasks.cancel_scope.cancel()
    what = f"{count} addresses and load balancers"
    return [
        row(f"{what}: a page", took, "ms"),
        row(f"{what}: CPU of it", used, "ms"),
        row("a task that wakes every millisecond is late beside it", late[True], "ms"),
        row("the same without a page", late[False], "ms"),
    ]


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=100)
    parser.add_argument("--count", type=int, default=1000)
    options = parser.parse_args()
    sys.setswitchinterval(SWITCH_SECONDS)
    # else the status is worked out once a second at most
    _site.FRESH_SECONDS = 0.0
    _site.MAX_TIME_FRACTION = 1.0
    publish(anyio.run(measure, options.count, options.rounds), options.json)
