"""A real keeper around small control processes that the tests write."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.waiting import wait_until

LIMIT_SECONDS = 20.0

KEEPER = """
import sys
from kubevip_keeper.__main__ import keep
sys.exit(keep([sys.executable, *sys.argv[1:3]], sys.argv[3:]))
"""

# The start of every control process of these tests. It writes each fact as a line of the file in FACTS.
PRELUDE = """
import base64, json, os, signal, sys, time
read_fd, write_fd, *owed_fds = map(int, os.environ["KUBEVIP_KEEPER"].split(","))
incarnation = int(os.environ["KUBEVIP_INCARNATION"])
def say(**message):
    os.write(write_fd, json.dumps(message).encode() + b"\\n")
def will(order, function, payload):
    say(will={"order": order, "function": function, "payload": base64.b64encode(payload).decode()})
def note(*fact):
    with open(os.environ["FACTS"], "a") as file:
        file.write(json.dumps(fact) + "\\n")
def hear():
    return [json.loads(line) for line in os.read(read_fd, 65536).splitlines()]
def sleep_as_child():
    if (pid := os.fork()) == 0:
        signal.pause()
        os._exit(0)
    return pid
"""


class Daemon:
    """A keeper in a process of its own."""

    def __init__(self, folder: Path, code: str, *arguments: str, **environment: str) -> None:
        self.facts_path = folder / "facts"
        self.state_dir = folder / "state"
        self.log_path = folder / "log"
        script = folder / "control.py"
        script.write_text(PRELUDE + code)
        variables = {**os.environ, "FACTS": str(self.facts_path), **environment}
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                [
                    sys.executable,
                    "-c",
                    KEEPER,
                    "-P",
                    str(script),
                    "run",
                    "--state-dir",
                    str(self.state_dir),
                    *arguments,
                ],
                env=variables,
                stderr=log,
                start_new_session=True,
            )

    def facts(self) -> list[list[object]]:
        if not self.facts_path.exists():
            return []
        return [json.loads(line) for line in self.facts_path.read_text().splitlines(keepends=True) if line[-1] == "\n"]

    def wait_for(self, count: int) -> list[list[object]]:
        wait_until(lambda: len(self.facts()) >= count, explain=lambda: f"{self.facts()}\n{self.log()}")
        return self.facts()

    def log(self) -> str:
        return self.log_path.read_text()

    def signal(self, number: int) -> None:
        self.process.send_signal(number)

    def ended(self) -> int:
        return self.process.wait(LIMIT_SECONDS)

    def clean_up(self) -> None:
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        for pid in living(self.state_dir):
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass


def living(state_dir: Path) -> list[int]:
    """The processes that have the directory of a test in their environment or command line."""
    found: list[int] = []
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit() or int(entry.name) == os.getpid():
            continue
        try:
            if entry.joinpath("stat").read_text().rpartition(")")[2].split()[0] == "Z":
                continue
            text = entry.joinpath("cmdline").read_bytes() + entry.joinpath("environ").read_bytes()
        except OSError:
            continue
        if os.fsencode(state_dir.parent) in text:
            found.append(int(entry.name))
    return found


OBEDIENT = """
note("started", incarnation, os.getpid())
while True:
    messages = hear()
    for message in messages:
        note(message)
    if not messages or {"stop": True} in messages:
        note("end of stream" if not messages else "stopping")
        sys.exit(0)
"""


STATEMENT = """
if incarnation == 1:
    for order, function, text in ((100, "say", "statement"), (10, "DEED", "deed")):
        will(order, "_kubevip_test_will:" + function, json.dumps([os.environ["FACTS"], text]).encode())
    os.kill(os.getpid(), signal.SIGKILL)
"""
