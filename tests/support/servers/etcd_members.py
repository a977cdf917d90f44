"""Real etcd servers on loopback: as many as a test wants, which can be killed, frozen and started again."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import urllib.error
import urllib.request
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.waiting import wait_until

from kubevip.testing import free_port
from kubevip_k8s.testing.real import find_program

STOP_SECONDS = 10.0
HOW = "no etcd: `make apiserver` unpacks one, or put one on PATH"


def missing() -> str:
    """Return why there is no etcd, "" if there is one."""
    return "" if find_program("etcd") else HOW


class Member:
    """One etcd; its files are in `directory`. `options` are further ones of its command line."""

    def __init__(self, name: str, directory: Path, options: Sequence[str] = (), scheme: str = "http") -> None:
        self.name, self.directory, self.options = name, directory, tuple(options)
        self.url, self.peer = f"{scheme}://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}"
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, members: Sequence[Member], *, is_joining: bool = False) -> None:
        program = find_program("etcd")
        assert program is not None, HOW
        cluster = ",".join(f"{member.name}={member.peer}" for member in members)
        arguments = [
            *(str(program), f"--name={self.name}", f"--data-dir={self.directory / self.name}", "--log-level=warn"),
            *(f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}"),
            *(f"--listen-peer-urls={self.peer}", f"--initial-advertise-peer-urls={self.peer}"),
            *(f"--initial-cluster={cluster}", *self.options),
        ]
        with (self.directory / f"{self.name}.log").open("ab") as log:
            self.process = subprocess.Popen(arguments, stdout=log, stderr=subprocess.STDOUT, stdin=subprocess.DEVNULL)

    def send(self, number: signal.Signals) -> None:
        """Send a signal: SIGSTOP freezes it, SIGCONT thaws it."""
        assert self.process is not None
        self.process.send_signal(number)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait(STOP_SECONDS)
            self.process = None

    def read_log(self) -> str:
        return (self.directory / f"{self.name}.log").read_text()[-2000:]

    def ask(self, path: str, body: object, token: str = "") -> Any:
        """Ask its JSON gateway, without any client of ours. Only without TLS."""
        headers = {"Authorization": token} if token else {}
        request = urllib.request.Request(f"{self.url}/v3/{path}", data=json.dumps(body).encode(), headers=headers)
        with urllib.request.urlopen(request, timeout=10) as answer:
            return json.load(answer)

    @property
    def is_leader(self) -> bool:
        """Whether it leads the cluster of etcd itself."""
        status = self.ask("maintenance/status", {})
        return bool(status["leader"] == status["header"]["member_id"])


@contextmanager
def running(
    directory: Path, count: int = 1, options: Sequence[str] = (), scheme: str = "http"
) -> Generator[list[Member]]:
    """Run a cluster of `count` members until left."""
    members = [Member(f"e{number}", directory, options, scheme) for number in range(1, count + 1)]
    try:
        for member in members:
            member.start(members)
        for member in members:
            if scheme == "http":
                await_ready(member)
            else:
                await_listening(member)  # it answers only who has a certificate
        yield members
    finally:
        for member in members:
            member.kill()


def await_listening(member: Member) -> None:
    """Wait until it takes connections."""
    host, _, port = member.url.rpartition("/")[2].partition(":")
    wait_until(
        lambda: socket.create_connection((host, int(port)), timeout=1).close(),
        None,
        explain=member.read_log,
        ignoring=OSError,
    )


def await_ready(member: Member) -> None:
    """Wait until it serves, and its cluster has a leader."""
    wait_until(lambda: member.ask("kv/range", {"key": "AA=="}), explain=member.read_log, ignoring=OSError)
