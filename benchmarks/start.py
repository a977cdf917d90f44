"""How long commands take, and how soon a node takes part again whose control process was killed.

`make bench-start`, or python benchmarks/start.py [--json FILE] [--rounds N]. Beside each command stands a Python that
does nothing. The node is a group of one, in a network namespace of its own. It is a "member again" when its election
runs, and "holds again" when it has its address back, both by `kubevip status`. It runs for ten seconds before each
kill: a process that dies sooner is started again after growing pauses, on purpose. Needs root.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, cast

from attrs import evolve
from report import Row, arguments, enter_network_namespace, publish, row

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip_keeper._keeper import LONG_RUN_SECONDS

PYTHON = (sys.executable, "-P")
MODULE = (*PYTHON, "-m", "kubevip_keeper")
LONGEST_SECONDS = 30.0

CONFIG = """\
apiVersion: kubevip/v1
elections:
  raft: {insecure: true, members: [{name: n1, address: 127.0.0.1}]}
virtualIPs:
- {name: vip, address: 192.0.2.75, interface: bench0}
loadBalancers:
- {name: web, type: tcp, port: 8080, bindTo: [vip], backends: [{address: 127.0.0.1, port: 8081}]}
"""


def seconds(command: Sequence[str]) -> float:
    """Return how long a command takes, whatever it says."""
    started = time.perf_counter()
    # Without pipes, whose end tells at once, Python looks for the end of the command every 50 ms only.
    subprocess.run(command, capture_output=True, timeout=LONGEST_SECONDS, check=False)
    return time.perf_counter() - started


def commands(file: Path, state_dir: Path, rounds: int) -> Iterator[Row]:
    """Yield a row for each command, with a Python that does nothing as its peer."""
    place = ("--state-dir", str(state_dir))
    cases = {
        "version": (*MODULE, "version"),
        "status": (*MODULE, "status", *place),
        "check": (*MODULE, "check", str(file), "--node", "n1", *place),
    }
    idle = row("nothing", [seconds((*PYTHON, "-c", "pass")) for _ in range(rounds)], "s", subject="python")
    yield idle
    for case, command in cases.items():
        found = row(case, [seconds(command) for _ in range(rounds)], "s", peer="python")
        yield evolve(found, ratio=round(found.median / idle.median, 1))


@contextmanager
def running(file: Path, state_dir: Path) -> Generator[int]:
    """Run a node; yield the pid of its keeper."""
    command = (*MODULE, "run", "--config", str(file), "--node", "n1", "--state-dir", str(state_dir))
    with (state_dir.parent / "log").open("wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as keeper:
        try:
            yield keeper.pid
        finally:
            keeper.terminate()


def is_member(status: Mapping[str, Any]) -> bool:
    return any(election["members"] for election in status["elections"])


def is_holder(status: Mapping[str, Any]) -> bool:
    return any(vip["is_held"] for vip in status["vips"])


def wait_until(client: Client, is_so: Callable[[Mapping[str, Any]], bool]) -> None:
    """Return when the status of the node says so."""
    end = time.monotonic() + LONGEST_SECONDS
    while time.monotonic() < end:
        with suppress(KubevipError):
            if is_so(cast("Mapping[str, Any]", client.request("status"))):
                return
        time.sleep(0.02)  # noqa: TID251 -- no event loop here
    sys.exit(f"the node did not get its address within {LONGEST_SECONDS:g} s")


def control_process(keeper: int) -> int:
    """Return the pid of the process that the keeper keeps: its first child."""
    return int(Path(f"/proc/{keeper}/task/{keeper}/children").read_text().split()[0])


def restarts(file: Path, state_dir: Path, rounds: int) -> Iterator[Row]:
    """Kill the control process again and again, and measure until the node holds its address."""
    client = Client(state_dir, timeout_seconds=1.0)
    member = list[float]()
    holder = list[float]()
    with running(file, state_dir) as keeper:
        wait_until(client, is_holder)
        for _ in range(rounds):
            time.sleep(LONG_RUN_SECONDS)  # noqa: TID251 -- no event loop here
            started = time.perf_counter()
            os.kill(control_process(keeper), signal.SIGKILL)
            for took, is_so in ((member, is_member), (holder, is_holder)):
                wait_until(client, is_so)
                took.append(time.perf_counter() - started)
    yield row("control process killed: member again", member, "s")
    yield row("control process killed: holds again", holder, "s")


def main() -> int:
    options = arguments(__doc__, rounds=10)
    enter_network_namespace()
    for command in (
        "link set lo up",
        "link add bench0 type veth peer name bench1",
        "address add 192.0.2.1/24 dev bench0",
        "link set bench0 up",
        "link set bench1 up",
    ):
        subprocess.run(("ip", *command.split()), check=True)
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "config.yaml")
        state_dir = Path(folder, "state")
        file.write_text(CONFIG)
        rows = list(commands(file, state_dir, options.rounds))
        rows.extend(restarts(file, state_dir, max(3, options.rounds // 3)))
    publish(rows, options.json)
    return 0


if __name__ == "__main__":
    sys.exit(main())
