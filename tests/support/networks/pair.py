"""Two machines, lb1 and lb2, for keepalived and kubevip, and a client that asks for their addresses all the time."""

from __future__ import annotations

import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from ipaddress import ip_address

import pytest

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip.status import problems_of
from kubevip_lab._network.daemon import Daemon, send
from kubevip_lab._network.network import open_network

ADDRESSES = {"lb1": "10.77.0.70", "lb2": "10.77.0.71", "client": "10.77.0.2", "router": "10.77.0.1"}
KUBEVIP = (sys.executable, "-P", "-m", "kubevip_keeper")


def find_program(name: str) -> str:
    """Return a program's path; skip the test without it. Where network tests are required, keepalived is, too."""
    program = shutil.which(name) or shutil.which(name, path="/usr/sbin")
    if program is None and (name != "keepalived" or os.environ.get("KUBEVIP_TEST_NETNS") != "require"):
        pytest.skip(f"{name} is not installed")
    assert program, f"{name} is not installed"
    return program


class Pair:
    """`answers` has the hosts that answered the newest probe for each of `watched`; `doubles` all that two did."""

    def __init__(self, network, folder, stack: ExitStack) -> None:
        self.network, self.folder, self._stack = network, folder, stack
        self.watched, self.answers, self.doubles, self.daemons = [], {}, set(), {}
        self.announcers = []
        for name, address in ADDRESSES.items():
            network.add_host(name, ip_address(address))
        with network.hosts["client"].entered():
            self._arp = stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM))
            self._arp.bind(("e0", 0x0806))

    def start(self, host: str, program: str, text: str, *options: str) -> None:
        """Start keepalived, haproxy or kubevip with a configuration."""
        stem = self.folder / f"{host}-{program}"
        file = self.configure(host, program, text)
        if program == "kubevip":
            arguments = [*KUBEVIP, "run", "--config", file, "--state-dir", str(stem)]
        elif program == "haproxy":
            arguments = [find_program(program), "-db", "-f", file]
        else:
            arguments = [find_program(program), "-nlP", "-f", file, "-p", f"{stem}.pid", "-r", f"{stem}-vrrp.pid"]
        arguments += options
        daemon = Daemon(host=self.network.hosts[host], arguments=arguments, log=stem.with_suffix(".log"))
        self.daemons[host, program] = daemon
        self._stack.callback(daemon.kill)
        daemon.start()

    def configure(self, host: str, program: str, text: str) -> str:
        (self.folder / "new").write_text(text)
        return str((self.folder / "new").rename(self.folder / f"{host}-{program}.conf"))

    def stop(self, host: str, program: str) -> None:
        daemon = self.daemons[host, program]
        os.kill(daemon.pid, signal.SIGTERM)
        self.wait_until(lambda: daemon.pid is None)

    def signal(self, host: str, program: str, number: signal.Signals) -> None:
        send(self.daemons[host, program].tree(), number)

    def run(self, host: str, *command: str) -> tuple[int, str]:
        """Return the exit status and the output of a command."""
        with self.network.hosts[host].start(command, output=subprocess.PIPE) as process:
            self.wait_until(lambda: process.poll() is not None)
            return process.returncode, process.stdout.read().decode()

    def status(self, host: str):
        try:
            return Client(self.folder / f"{host}-kubevip").request("status")
        except KubevipError:
            return {"groups": [], "elections": []}

    def leaders(self, host: str) -> dict[str, str | None]:
        return {group["name"]: group["leader"] for group in self.status(host)["groups"]}

    def problems(self, host: str):
        return problems_of(self.status(host))

    def log(self, host: str, program: str) -> str:
        return self.daemons[host, program].log.read_text()

    def holds(self, host: str, *addresses: str) -> bool:
        """Return whether this host alone answers for the addresses; by default for all that are watched."""
        return all(self.answers.get(it) == {host} for it in addresses or self.watched)

    def wait_until(self, is_done, seconds: float = 60.0) -> None:
        """Ask for the watched addresses every few milliseconds, until a condition holds; it is tested less often."""
        end = time.monotonic() + seconds
        while True:
            self._ask()
            if is_done():
                return
            logs = (f"--- {it.log.name}\n" + "\n".join(it.last_lines(25)) for it in self.daemons.values())
            assert time.monotonic() < end, "\n".join((f"answers: {self.answers}", *logs))
            for _ in range(10):
                self._ask()

    def _ask(self) -> None:
        own = bytes.fromhex("0001080006040001") + self._arp.getsockname()[4] + ip_address(ADDRESSES["client"]).packed
        for address in self.watched:
            self._arp.sendto(own + bytes(6) + ip_address(address).packed, ("e0", 0x0806, 0, 0, b"\xff" * 6))
        select.select([], [], [], 0.01)
        self.answers = {}
        while select.select([self._arp], [], [], 0)[0]:
            frame = self._arp.recv(64)
            host = self.network.host_of(frame[8:14].hex(":")) or "a virtual MAC"
            if frame[14:18] == frame[24:28]:
                self.announcers.append(host)
            elif frame[7] == 2:
                self.answers.setdefault(str(ip_address(frame[14:18])), set()).add(host)
        self.doubles |= {address for address, hosts in self.answers.items() if len(hosts) > 1}


@contextmanager
def open_pair(folder):
    """Only in the lab's sandbox."""
    with open_network() as network, ExitStack() as stack:
        yield Pair(network, folder, stack)
