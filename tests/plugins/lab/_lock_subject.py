"""A trivial subject: the node that has a lock on a shared file holds the address.

The parent has the lock together with the control process. When that one is killed it takes the address down, and only
then lets go; a frozen one keeps the lock. When all are killed at once the kernel frees it and nobody takes the address
down, so that it stays on two hosts: the lab has to notice.

Run as a program: `python _lock_subject.py LOCK ADDRESS PORT NAME`.
"""

from __future__ import annotations

import fcntl
import os
import signal
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, TextIO

from attrs import define

from kubevip_lab._network.daemon import Daemon
from kubevip_lab._network.host import DEVICE
from kubevip_lab._network.lab import VIP_PORT
from kubevip_lab._network.subject import Subject

if TYPE_CHECKING:
    from kubevip_lab._network.lab import Plan
    from kubevip_lab._network.network import Network


@define
class LockSubject(Subject):
    name: str = "lock"

    def control_process(self, node: str) -> int | None:
        return max(self.daemons[node].children(), default=None)  # the other one is the web server


def prepare(network: Network, plan: Plan, directory: Path) -> LockSubject:
    subject = LockSubject()
    for node in plan.nodes:
        arguments = [sys.executable, __file__, str(directory / "leader"), str(plan.vip), str(VIP_PORT), node]
        subject.daemons[node] = Daemon(host=network.hosts[node], arguments=arguments, log=directory / f"{node}.log")
    return subject


def _set_address(address: str, *, up: bool) -> None:
    from pyroute2 import IPRoute
    from pyroute2.netlink.exceptions import NetlinkError

    with IPRoute() as plain:
        route: Any = plain
        device = route.link_lookup(ifname=DEVICE)[0]
        try:
            route.addr("add" if up else "del", index=device, address=address, prefixlen=32)
        except NetlinkError:
            return  # as it was
    if up:
        with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sender:
            sender.bind((DEVICE, 0x0806))
            mac = sender.getsockname()[4]
            vip = socket.inet_aton(address)
            ethernet = b"\xff" * 6 + mac + struct.pack("!HHHBBH", 0x0806, 1, 0x0800, 6, 4, 1)
            sender.send(ethernet + mac + vip + bytes(6) + vip)


def _control(lock: TextIO, address: str) -> None:
    def leave(number: int, frame: object) -> None:
        _set_address(address, up=False)
        os._exit(0)

    import pyroute2  # noqa: F401 - now, not at the moment of taking over

    fcntl.flock(lock, fcntl.LOCK_EX)
    signal.signal(signal.SIGTERM, leave)
    _set_address(address, up=True)
    while True:
        signal.pause()


def _keep(lock: str, address: str, port: str, name: str) -> None:
    _set_address(address, up=False)
    web = subprocess.Popen([sys.executable, "-m", "kubevip_lab._programs.backend", name, "0.0.0.0", port])
    while True:
        with Path(lock).open("w") as file:  # one open file, and so one lock, for both processes
            control = os.fork()
            if control == 0:
                _control(file, address)

            def leave(number: int, frame: object, control: int = control) -> None:
                web.kill()
                web.wait()
                os.kill(control, signal.SIGTERM)
                os.waitpid(control, 0)
                os._exit(0)

            signal.signal(signal.SIGTERM, leave)
            os.waitpid(control, 0)
            _set_address(address, up=False)
        time.sleep(0.3)  # noqa: TID251 - a program of its own; time for another to take over


if __name__ == "__main__":
    _keep(*sys.argv[1:])
