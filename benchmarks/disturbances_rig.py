"""Cables that delay, lose or hold frames, for `disturbances.py`. They run in user space, because netem may be missing.

A node's port moves from the lab's switch to a bridge of its own. One thread copies the frames between a tap device on
that bridge and a tap device on the switch.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
from collections import deque
from collections.abc import Generator, Iterable, Mapping
from contextlib import contextmanager, suppress
from random import Random
from threading import Thread  # noqa: TID251 -- the lab has no event loop, and blocks while it runs commands
from time import monotonic
from typing import Any

from attrs import define, field, frozen
from pyroute2 import IPRoute

from kubevip_lab._programs.priority import become_punctual

TUNSETIFF = 0x400454CA  # linux/if_tun.h
IFF_TAP = 0x0002
IFF_NO_PI = 0x1000
MAX_FRAME_BYTES = 65_536
TICK_SECONDS = 0.005


@frozen(kw_only=True)
class Condition:
    """A cable's effect on frames. Only frames from the node are delayed, as by the queue of a full uplink."""

    loss: float = 0.0
    delay_seconds: float = 0.0
    holds: bool = False


@define
class _Direction:
    node: str
    target: int
    is_from_node: bool
    queue: deque[tuple[float, bytes]] = field(factory=deque[tuple[float, bytes]])


class Cables:
    """The cables of these nodes. They last as long as the process, which has to be that of the lab's sandbox."""

    def __init__(self, nodes: Iterable[str]) -> None:
        self._conditions: Mapping[str, Condition] = {}
        self._by_source: dict[int, _Direction] = {}
        with IPRoute() as route:
            for node in nodes:
                self._insert(route, node)
        Thread(target=self._forward, daemon=True).start()

    @contextmanager
    def disturbed(self, nodes: Iterable[str], condition: Condition) -> Generator[None]:
        """Give the cables of these nodes a condition during the block."""
        self._conditions = dict.fromkeys(nodes, condition)
        try:
            yield
        finally:
            self._conditions = {}

    def _insert(self, route: Any, node: str) -> None:  # Any: pyroute2 is untyped
        switch = route.link("get", ifname=node)[0].get_attr("IFLA_MASTER")
        route.link("add", ifname=f"cable-{node}", kind="bridge", state="up")
        bridge = route.link_lookup(ifname=f"cable-{node}")[0]
        near = _open_tap(f"near-{node}")
        far = _open_tap(f"far-{node}")
        for name, master in ((node, bridge), (f"near-{node}", bridge), (f"far-{node}", switch)):
            route.link("set", index=route.link_lookup(ifname=name)[0], master=master, state="up")
        self._by_source[near] = _Direction(node, far, is_from_node=True)
        self._by_source[far] = _Direction(node, near, is_from_node=False)

    def _forward(self) -> None:
        become_punctual()
        rng = Random(1)
        undisturbed = Condition()
        while True:
            readable, _, _ = select.select(self._by_source, (), (), TICK_SECONDS)
            now = monotonic()
            for source, direction in self._by_source.items():
                condition = self._conditions.get(direction.node, undisturbed)
                if source in readable:
                    frame = os.read(source, MAX_FRAME_BYTES)
                    delay = condition.delay_seconds if direction.is_from_node else 0.0
                    if rng.random() >= condition.loss:
                        direction.queue.append((now + delay, frame))
                while direction.queue and direction.queue[0][0] <= now and not condition.holds:
                    with suppress(OSError):
                        os.write(direction.target, direction.queue.popleft()[1])


def _open_tap(name: str) -> int:
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH", name.encode(), IFF_TAP | IFF_NO_PI).ljust(40, b"\0"))
    return tap
