"""A simulated machine in the test network of `kubevip lab`: a network namespace that this process holds open.

The lab can enter the namespace to create sockets there, and can start programs in it.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import IPv6Network
from typing import TYPE_CHECKING, Any

from attrs import frozen
from pyroute2 import IPRoute

from kubevip_lab._network import kernel

if TYPE_CHECKING:
    from collections.abc import Generator, Mapping, Sequence
    from ipaddress import IPv4Address, IPv6Address
    from pathlib import Path
    from typing import IO

IPV6_SUBNET = IPv6Network("fd77::/64")
DEVICE = "e0"
"""The name of the main network interface of every host."""
SECOND_DEVICE = "e1"
"""The interface on the second switch. Only nodes have it, and only if the plan asks for it."""


@frozen(kw_only=True)
class Host:
    """One host. `namespace` is an open descriptor of its network namespace, `mac` as "02:00:0a:4d:00:0b"."""

    name: str
    address: IPv4Address
    mac: str
    namespace: int

    @property
    def ipv6_address(self) -> IPv6Address:
        """The host's address in a lab of IPv6: fd77::a4d:b for 10.77.0.11."""
        return IPV6_SUBNET[int(self.address)]

    @contextmanager
    def entered(self) -> Generator[None]:
        """Enter the host's network namespace for the block. Sockets created in the block stay in that namespace."""
        original = os.open("/proc/self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        try:
            os.setns(self.namespace, os.CLONE_NEWNET)
            try:
                yield
            finally:
                os.setns(original, os.CLONE_NEWNET)
        finally:
            os.close(original)

    @contextmanager
    def netlink(self) -> Generator[Any]:  # Any: pyroute2 is untyped
        """Enter the host's network namespace for the block, and yield a pyroute2 netlink socket."""
        with self.entered(), IPRoute() as route:
            yield route

    @contextmanager
    def spinning(self) -> Generator[int]:
        """Run one busy loop of normal priority for each CPU during the block. Yield the number of CPUs."""
        cpus = len(os.sched_getaffinity(0))
        with ExitStack() as stack:
            for _ in range(cpus):
                stack.callback(stack.enter_context(self.start([sys.executable, "-I", "-c", "while True: pass"])).kill)
            yield cpus

    def start(
        self,
        arguments: Sequence[str],
        *,
        output: int | IO[bytes] = subprocess.DEVNULL,
        errors: int | IO[bytes] = subprocess.STDOUT,
        environment: Mapping[str, str] | None = None,
        directory: Path | None = None,
    ) -> subprocess.Popen[bytes]:
        """Start a program on this host, in a session of its own (a terminal's Ctrl-C does not reach it)."""
        return subprocess.Popen(
            arguments,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=errors,
            env=environment,
            cwd=directory,
            preexec_fn=self._enter,
            start_new_session=True,
        )

    def run_interactively(self, arguments: Sequence[str], environment: Mapping[str, str]) -> int:
        """Run a program in the foreground of the terminal and return its exit status."""
        return subprocess.call(arguments, env=environment, preexec_fn=self._enter)

    def _enter(self) -> None:
        """Move the new process into this host. Runs between fork and exec."""
        os.setns(self.namespace, os.CLONE_NEWNET)
        os.unshare(os.CLONE_NEWNS | os.CLONE_NEWUTS)
        socket.sethostname(self.name)
        # /sys shows the interfaces of the namespace in which it was mounted. If this mount is refused, /sys shows
        # another host's interfaces, which only matters to programs that read it.
        with suppress(OSError):
            kernel.mount("sysfs", "/sys")
