"""How many requests clients lose while a backend fails: the proxies tcp, nft and http beside HAProxy.

One node runs kubevip and HAProxy in front of the same two nginx servers, so a fault hits all proxies at once.
Each proxy runs with and without an HTTP health check. kubevip has its defaults. HAProxy has the same timeouts and check
intervals, and repeats failed connections and reads at the other backend. A further `--kubevip` runs on a node of its
own, and does not affect the exit status.

Each proxy gets six kinds of traffic: GET, POST and PUT, on new and on keep-alive connections. Each kind has a port of
its own, because a shared round robin could spare one kind by chance. A request is lost unless it gets the status 200
within six seconds. Clients never retry, but they replace a connection that was closed while it was idle.

A write is *repeated* if the backends serve it twice. It is *reordered* if they serve it after a newer write, which the
client began only when it had the older one's response. The older write then undoes the newer one.

The exit status is 1 if kubevip repeats or reorders a write, or if `tcp` or `http` loses more of any kind than HAProxy.
The rates are too low to show a race that loses one request in thousands.

Needs root, `haproxy`, `nginx` and `tc`. A round of one fault takes about 20 s. `make bench-backends`, or for one cell:
`make bench-backends ARGS="--faults cut --proxies http --checks on --rounds 1"`.
"""

from __future__ import annotations

import argparse
import math
import select
import shutil
import socket
import sys
import tempfile
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby, product
from pathlib import Path
from statistics import median
from typing import NamedTuple

from anyio import create_task_group, current_time, move_on_after, run, sleep, sleep_until, wait_readable, wait_writable
from backends_rig import BODY, FAULTS, ONLY_BACKEND, Frontend, Rig
from balancers import add_programs_option, name_programs
from report import Row, argument_parser, print_table, publish, row

from kubevip.errors import KubevipError
from kubevip_lab._network import sandbox
from kubevip_lab._network.network import open_network

PEERS = {"http": "haproxy-http", "tcp": "haproxy-tcp", "nft": "haproxy-tcp"}
TITLES = {
    "cut": "Its link is cut",
    "delay": "Its frames are delayed for 3 s",
    "kill": "It is killed",
    "freeze": "It is frozen",
    "reload": "It reloads 16 times",
    "drain": "It is drained, then stopped",
    "restart": "It restarts within 2 s",
    ONLY_BACKEND: "It restarts within 2 s, and is the only backend",
}
#: Each kind of traffic sends one request in this time. The fault comes after the warm-up.
INTERVAL_SECONDS = 0.2
#: The end of each interval has no requests, and the fault begins in the middle of that gap. A backend that stops loses
#: the request that it is reading, which would always hit the proxy whose turn it is.
GAP_SECONDS = 0.06
WARM_UP_SECONDS = 2.0
FAULT_SECONDS = 10.0
PATIENCE_SECONDS = 6.0
#: Keep-alive traffic uses so many connections in turn.
KEPT_CONNECTIONS = 4
#: The warm-up begins with so many requests at once, which leave idle connections to the backends.
BURST = 20


class Counts(NamedTuple):
    """Counts the requests of one frontend that went wrong in one round."""

    lost: int
    repeated: int
    reordered: int


#: The counts of each frontend, in each round.
Losses = dict[Frontend, list[Counts]]


class Traffic:
    """The clients of one port. They send at a fixed rate, however long earlier requests take."""

    def __init__(self, frontend: Frontend) -> None:
        self.frontend = frontend
        self._idle = deque[socket.socket]()
        self._began_at: list[float] = []  # by the number of the request
        self._confirmed_at: dict[int, float] = {}

    @property
    def lost(self) -> int:
        return len(self._began_at) - len(self._confirmed_at)

    def count_faults(self, writes: Sequence[int]) -> Counts:
        """Compare what the clients saw with the `writes` that the backends have served."""
        reordered = 0
        newest_began_at = -math.inf
        for number in writes:
            reordered += self._confirmed_at.get(number, math.inf) < newest_began_at
            newest_began_at = max(newest_began_at, self._began_at[number])
        return Counts(self.lost, len(writes) - len(set(writes)), reordered)

    async def send(self, seconds: float, delay: float) -> None:
        """Send requests for `seconds` after `delay`, and wait for their responses."""
        start = current_time() + delay
        async with create_task_group() as tg:
            for step in range(round(seconds / INTERVAL_SECONDS)):
                await sleep_until(start + step * INTERVAL_SECONDS)
                tg.start_soon(self._request)

    async def send_burst(self) -> None:
        """Send many requests at once, from clients that then leave."""
        async with create_task_group() as tg:
            for _ in range(BURST):
                tg.start_soon(self._request)
        while self._idle:
            self._idle.pop().close()

    async def _request(self) -> None:
        number = len(self._began_at)
        self._began_at.append(current_time())
        sock = self._take_connection()
        response = b""
        with move_on_after(PATIENCE_SECONDS), suppress(OSError):
            response = await self._exchange(sock, number)
        if not response.endswith(BODY.encode()):
            sock.close()
            return
        self._confirmed_at[number] = current_time()
        if self.frontend.is_kept and b"connection: close" not in response.lower():
            self._idle.append(sock)
        else:
            sock.close()

    def _take_connection(self) -> socket.socket:
        if len(self._idle) >= KEPT_CONNECTIONS:
            sock = self._idle.popleft()
            poll = select.poll()
            poll.register(sock, select.POLLIN)
            if not poll.poll(0):
                return sock
            sock.close()
        sock = socket.socket()
        sock.setblocking(False)
        sock.connect_ex((self.frontend.address, self.frontend.port))
        return sock

    async def _exchange(self, sock: socket.socket, number: int) -> bytes:
        line = f"{self.frontend.method} /{self.frontend.port}/{number} HTTP/1.1"
        await wait_writable(sock)
        sock.send(f"{line}\r\nHost: x\r\nContent-Length: 0\r\n\r\n".encode())
        await wait_readable(sock)
        return sock.recv(4096)  # the response fits into one segment


async def send_through_fault(rig: Rig, fault: str, traffic: Sequence[Traffic]) -> None:
    """Warm up, and then cause `fault` while the clients keep sending."""

    async def send_all(seconds: float) -> None:
        async with create_task_group() as senders:
            for index, one in enumerate(traffic):
                senders.start_soon(one.send, seconds, (INTERVAL_SECONDS - GAP_SECONDS) * index / len(traffic))

    for one in traffic:
        await one.send_burst()
    await send_all(WARM_UP_SECONDS)
    if any(it.lost for it in traffic):
        raise KubevipError("requests were lost before the fault; run the benchmark on an idle machine")
    async with create_task_group() as tg:
        tg.start_soon(send_all, FAULT_SECONDS)
        await sleep(INTERVAL_SECONDS - GAP_SECONDS / 2)
        await FAULTS[fault](rig)


def run_round(fault: str, frontends: Sequence[Frontend], programs: Sequence[str]) -> list[Counts]:
    """Build a network, and count the losses there. Runs in a sandbox, which ends all processes."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory, open_network() as network:
        rig = Rig(network, Path(directory), frontends, programs, has_one_backend=fault == ONLY_BACKEND)
        rig.start()
        traffic = [Traffic(it) for it in frontends]
        with rig.client.entered():
            run(send_through_fault, rig, fault, traffic)
        run(rig.revive)
        return [it.count_faults(rig.list_writes(it.frontend)) for it in traffic]


def measure(fault: str, frontends: Sequence[Frontend], programs: Sequence[str], options: argparse.Namespace) -> Losses:
    """Run all rounds of one fault."""
    rounds = [sandbox.call(partial(run_round, fault, frontends, programs)) for _ in range(options.rounds)]
    losses = {it: [Counts(*counts[index]) for counts in rounds] for index, it in enumerate(frontends)}
    if options.verbose:
        for frontend, lost in losses.items():
            print(f"{fault}: {frontend}: {lost}", flush=True)
    return losses


def make_rows(fault: str, losses: Losses) -> Iterator[Row]:
    """Yield the rows for each proxy and check, with the sum of all kinds of traffic."""
    for (has_check, proxy), kinds in groupby(losses, lambda it: (it.has_check, it.subject)):
        rounds = list(zip(*(losses[it] for it in kinds), strict=True))
        title = f"{fault}, {'check' if has_check else 'no check'}"
        for unit in Counts._fields:
            sums = [sum(getattr(it, unit) for it in of_round) for of_round in rounds]
            if unit == "lost":
                yield row(title, sums, unit, subject=proxy)
            elif fault == "delay" or any(sums):
                yield row(f"{title}, {unit}", sums, "writes", subject=proxy)


def print_losses(by_fault: dict[str, Losses]) -> None:
    """Print the manual's table: the median losses for each check, and in brackets those of a worse round."""
    cells: dict[tuple[str, str], list[str]] = {}
    for fault, losses in by_fault.items():
        for it in make_rows(fault, losses):
            if it.unit == "lost":
                worst = f" ({it.worst:g})" if it.worst > it.median else ""
                cells.setdefault((TITLES[fault], it.subject), []).append(f"{it.median:g}{worst}")
    print_table("Fault of the backend", {place: " / ".join(texts) for place, texts in cells.items()})


def find_worse(losses: Losses) -> Iterator[Frontend]:
    """Yield the frontends of `tcp` and `http` that lose more than HAProxy does with the same kind of traffic."""
    typical = {it: median(counts.lost for counts in rounds) for it, rounds in losses.items()}
    medians = {(it.proxy, it.has_check, it.method, it.is_kept): lost for it, lost in typical.items()}
    for it, lost in typical.items():
        if it.subject in ("tcp", "http"):
            allowed = medians[PEERS[it.proxy], it.has_check, it.method, it.is_kept]
            if allowed:
                allowed += 1  # the position of the round robin decides about one request
            if lost > allowed:
                yield it


def find_unsafe(losses: Losses) -> Iterator[Frontend]:
    """Yield the frontends of kubevip that have repeated or reordered a write."""
    for frontend, rounds in losses.items():
        if frontend.subject in PEERS and any(it.repeated or it.reordered for it in rounds):
            yield frontend


def main(options: argparse.Namespace) -> None:
    missing = [program for program in ("haproxy", "nginx", "tc") if shutil.which(program) is None]
    if missing:
        sys.exit(f"not installed: {', '.join(missing)}")
    programs = list(name_programs("kubevip", options.kubevip).values())
    proxies = [(it, node) for it in options.proxies for node in range(1, len(programs) + 1)]
    proxies += dict.fromkeys((PEERS[it], 1) for it in options.proxies)
    combinations = product(options.checks, proxies, ("GET", "POST", "PUT"), (False, True))
    frontends = [
        Frontend(port=port, proxy=proxy, has_check=check == "on", method=method, is_kept=is_kept, node=node)
        for port, (check, (proxy, node), method, is_kept) in enumerate(combinations, 8000)
    ]
    try:
        by_fault = {fault: measure(fault, frontends, programs, options) for fault in options.faults}
    except KubevipError as error:
        sys.exit(str(error))
    publish([it for fault, losses in by_fault.items() for it in make_rows(fault, losses)], options.json)
    print_losses(by_fault)
    failures: list[str] = []
    for fault, losses in by_fault.items():
        failures += [f"{fault}: repeated or reordered writes: {it}" for it in find_unsafe(losses)]
        failures += [f"{fault}: more losses than with HAProxy: {it}" for it in find_worse(losses)]
    if failures:
        sys.exit("\n".join(failures))


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=3)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=[*FAULTS], help="default: all")
    parser.add_argument("--proxies", nargs="+", choices=PEERS, default=[*PEERS], help="default: all")
    parser.add_argument("--checks", nargs="+", choices=("off", "on"), default=["off", "on"], help="default: both")
    parser.add_argument("--verbose", action="store_true", help="print the losses of each kind of traffic")
    add_programs_option(parser)
    main(parser.parse_args())
