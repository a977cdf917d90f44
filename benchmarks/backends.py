"""How many requests clients lose while a backend fails: the proxies tcp, nft and http beside HAProxy.

One node runs kubevip and HAProxy in front of the same two nginx servers, so a fault hits all proxies at once.
Each proxy runs with and without an HTTP health check. kubevip has its defaults. HAProxy has the same timeouts and check
intervals, `option redispatch`, and otherwise its own defaults.

Each proxy gets four kinds of traffic: GET and POST, on new and on keep-alive connections. Each kind has a port of its
own, because a shared round robin could spare one kind by chance. A request is lost unless it gets the status 200 within
six seconds. Clients never retry, but they replace a connection that was closed while it was idle.

The exit status is 1 if a backend got a POST twice, or if `tcp` or `http` loses more of any kind than HAProxy.
The rates are too low to show a race that loses one request in thousands.

Needs root, `haproxy` and `nginx`. A round of one fault takes about 20 seconds. `make bench-backends`, or for one cell:
`make bench-backends ARGS="--faults cut --proxies http --checks on --rounds 1"`.
"""

from __future__ import annotations

import argparse
import select
import shutil
import socket
import sys
import tempfile
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import count, groupby, product
from pathlib import Path
from statistics import median

from anyio import create_task_group, current_time, move_on_after, run, sleep, sleep_until, wait_readable, wait_writable
from backends_rig import BODY, FAULTS, ONLY_BACKEND, VIP, Frontend, Rig
from report import Row, argument_parser, publish, row

from kubevip.errors import KubevipError
from kubevip_lab._network import sandbox
from kubevip_lab._network.network import open_network

PEERS = {"tcp": "haproxy-tcp", "nft": "haproxy-tcp", "http": "haproxy-http"}
#: Each kind of traffic sends one request in this time. The fault comes after the warm-up.
INTERVAL_SECONDS = 0.2
WARM_UP_SECONDS = 2.0
FAULT_SECONDS = 10.0
PATIENCE_SECONDS = 6.0
#: Keep-alive traffic uses so many connections in turn.
KEPT_CONNECTIONS = 4
#: The warm-up begins with so many requests at once, which leave idle connections to the backends.
BURST = 20

#: The lost requests of each frontend, in each round.
Losses = dict[Frontend, list[int]]


class Traffic:
    """The clients of one port. They send at a fixed rate, however long earlier requests take."""

    def __init__(self, frontend: Frontend) -> None:
        self._frontend = frontend
        self._idle = deque[socket.socket]()
        self._numbers = count()
        self.lost = 0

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
        sock = self._take_connection()
        response = b""
        with move_on_after(PATIENCE_SECONDS), suppress(OSError):
            response = await self._exchange(sock)
        if not response.endswith(BODY.encode()):
            self.lost += 1
            sock.close()
        elif self._frontend.is_kept and b"connection: close" not in response.lower():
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
        sock.connect_ex((str(VIP), self._frontend.port))
        return sock

    async def _exchange(self, sock: socket.socket) -> bytes:
        line = f"{self._frontend.method} /{self._frontend.port}/{next(self._numbers)} HTTP/1.1"
        await wait_writable(sock)
        sock.send(f"{line}\r\nHost: x\r\nContent-Length: 0\r\n\r\n".encode())
        await wait_readable(sock)
        return sock.recv(4096)  # the response fits into one segment


async def count_losses(rig: Rig, fault: str, frontends: Sequence[Frontend]) -> list[int]:
    """Return how many requests the clients of each frontend lose through `fault`."""
    traffic = [Traffic(it) for it in frontends]

    async def send_all(seconds: float) -> None:
        async with create_task_group() as senders:
            for index, one in enumerate(traffic):
                senders.start_soon(one.send, seconds, INTERVAL_SECONDS * index / len(traffic))

    for one in traffic:
        await one.send_burst()
    await send_all(WARM_UP_SECONDS)
    if any(it.lost for it in traffic):
        raise KubevipError("requests were lost before the fault; run the benchmark on an idle machine")
    async with create_task_group() as tg:
        tg.start_soon(send_all, FAULT_SECONDS)
        await sleep(INTERVAL_SECONDS / 2)
        await FAULTS[fault](rig)
    return [it.lost for it in traffic]


def run_round(fault: str, frontends: Sequence[Frontend], program: Path) -> list[int]:
    """Build a network, and count the losses there. Runs in a sandbox, which ends all processes."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory, open_network() as network:
        rig = Rig(network, Path(directory), frontends, program, has_one_backend=fault == ONLY_BACKEND)
        rig.start()
        with rig.client.entered():
            losses = run(count_losses, rig, fault, frontends)
        run(rig.revive)
        repeated = [path for path, times in Counter(rig.list_posts()).items() if times > 1]
        if repeated:
            raise KubevipError(f"{fault}: the backends got these POST requests twice: {', '.join(repeated)}")
        return losses


def measure(fault: str, frontends: Sequence[Frontend], options: argparse.Namespace) -> Losses:
    """Run all rounds of one fault."""
    rounds = [sandbox.call(partial(run_round, fault, frontends, options.kubevip)) for _ in range(options.rounds)]
    losses = {it: [lost[index] for lost in rounds] for index, it in enumerate(frontends)}
    if options.verbose:
        for frontend, lost in losses.items():
            print(f"{fault}: {frontend}: {lost}", flush=True)
    return losses


def make_rows(fault: str, losses: Losses) -> Iterator[Row]:
    """Yield one row for each proxy and check, with the sum of all kinds of traffic."""
    for (has_check, proxy), kinds in groupby(losses, lambda it: (it.has_check, it.proxy)):
        sums = [sum(of_round) for of_round in zip(*(losses[it] for it in kinds), strict=True)]
        yield row(f"{fault}, {'check' if has_check else 'no check'}", sums, "lost", subject=proxy)


def find_worse(losses: Losses) -> Iterator[Frontend]:
    """Yield the frontends of `tcp` and `http` that lose more than HAProxy does with the same kind of traffic."""
    medians = {(it.proxy, it.has_check, it.method, it.is_kept): median(lost) for it, lost in losses.items()}
    for it, lost in losses.items():
        if it.proxy in ("tcp", "http"):
            allowed = medians[PEERS[it.proxy], it.has_check, it.method, it.is_kept]
            if allowed:
                allowed += 1  # the position of the round robin decides about one request
            if median(lost) > allowed:
                yield it


def main(options: argparse.Namespace) -> None:
    missing = [program for program in ("haproxy", "nginx") if shutil.which(program) is None]
    if missing:
        sys.exit(f"not installed: {', '.join(missing)}")
    proxies = dict.fromkeys(name for it in options.proxies for name in (PEERS[it], it))
    combinations = product(options.checks, proxies, ("GET", "POST"), (False, True))
    frontends = [
        Frontend(port=port, proxy=proxy, has_check=check == "on", method=method, is_kept=is_kept)
        for port, (check, proxy, method, is_kept) in enumerate(combinations, 8000)
    ]
    try:
        by_fault = {fault: measure(fault, frontends, options) for fault in options.faults}
    except KubevipError as error:
        sys.exit(str(error))
    publish([it for fault, losses in by_fault.items() for it in make_rows(fault, losses)], options.json)
    worse = [f"{fault}: {it}" for fault in by_fault for it in find_worse(by_fault[fault])]
    if worse:
        sys.exit("\n".join(["more losses than with HAProxy:", *worse]))


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=3)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=[*FAULTS], help="default: all")
    parser.add_argument("--proxies", nargs="+", choices=PEERS, default=[*PEERS], help="default: all")
    parser.add_argument("--checks", nargs="+", choices=("off", "on"), default=["off", "on"], help="default: both")
    parser.add_argument("--verbose", action="store_true", help="print the losses of each kind of traffic")
    parser.add_argument(
        "--kubevip", type=Path, default=Path(sys.executable).with_name("kubevip"), help="the program of another release"
    )
    main(parser.parse_args())
