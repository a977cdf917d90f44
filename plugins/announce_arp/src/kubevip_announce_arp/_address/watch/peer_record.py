"""Remembers across restarts the peers on each interface, in `peers.json` in the state directory.

Without this record, a node that restarts on a dead link would never begin its check (`link_check.py`), and look fit.

The record also names the dead links, each with its gateway or null, because only a holder may be able to ask that:
`{"eth1": {"020000000002": "fe80::2"}, "dead links": {"eth1": "203.0.113.1"}}`. No interface has a space in its name.
"""

from __future__ import annotations

import json
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address, ip_address
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, to_thread

from kubevip import save_file
from kubevip.status import part, text

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from anyio.abc import TaskGroup

    from kubevip import IPAddress

_DEAD_LINKS = "dead links"


class PeerRecord:
    """The record. It is written in the background, and a file that cannot be read or written counts as empty."""

    def __init__(self, state_dir: Path, tasks: TaskGroup) -> None:
        self._path = state_dir / "peers.json"
        self._tasks = tasks
        self._limiter = CapacityLimiter(1)
        self._content: dict[str, object] = {}

    async def read(self, interface: str) -> dict[bytes, IPAddress | None]:
        """Return the address of each peer on an interface, by its MAC address; nothing if none has replied there."""
        try:
            stored = json.loads(await to_thread.run_sync(self._path.read_bytes, limiter=self._limiter))
            self._content = {**part({"file": stored}, "file"), **self._content}
            peers = part(self._content, interface)
            return {bytes.fromhex(key): ip_address(text(peers, key)) if peers[key] else None for key in peers}
        except OSError, ValueError:
            return {}

    def list_dead_links(self) -> dict[str, IPv4Address | None]:
        """Return the gateway of each dead link. Call `read` first."""
        links = part(self._content, _DEAD_LINKS)
        try:
            return {name: IPv4Address(text(links, name)) if links[name] else None for name in links}
        except ValueError:
            return {}

    def save(self, interface: str, peers: Mapping[bytes, IPAddress | None]) -> None:
        """Store the peers on an interface, if they have changed."""
        self._set(interface, {key.hex(): address and str(address) for key, address in peers.items()})

    def save_link(self, interface: str, gateway: IPAddress | None, *, is_dead: bool) -> None:
        """Store whether a link is dead, if that has changed."""
        links = {name: it for name, it in part(self._content, _DEAD_LINKS).items() if name != interface}
        if is_dead:
            links[interface] = gateway and str(gateway)
        self._set(_DEAD_LINKS, links)

    def _set(self, key: str, entry: Mapping[str, object]) -> None:
        if entry != part(self._content, key):
            self._content[key] = entry
            self._tasks.start_soon(self._write, json.dumps(self._content).encode() + b"\n")

    async def _write(self, content: bytes) -> None:
        with suppress(OSError):
            await to_thread.run_sync(partial(save_file, self._path, content, sync=False), limiter=self._limiter)
