"""Keeps the cloud's last answers, and saves which addresses point at this node.

If kubevip restarts while the API is down, only this file tells it that clients still arrive here. The file is JSON:
`{"here": {"203.0.113.5": null, "203.0.113.6": ["10.0.1.9", "ens5"]}}` has each such address, with its anchor.
"""

from __future__ import annotations

import json
import logging
from functools import partial
from ipaddress import IPv4Address, ip_address
from typing import TYPE_CHECKING

from anyio import sleep

from kubevip import Latest, in_background, save_file
from kubevip_announce_cloud._driver import Anchor, Location

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from kubevip import IPAddress

logger = logging.getLogger("kubevip.cloud")

#: An address that is no longer configured is forgotten after at least this time. Forgetting it at once would empty the
#: file at every shutdown, and at a start before the sources have published their addresses.
UNUSED_SECONDS = 60.0
_SAVE_PAUSE_SECONDS = 0.2

_UNKNOWN = Location()


class Locations:
    """The last known location of each address."""

    def __init__(self, saved: Mapping[IPAddress, Location]) -> None:
        self._known = dict(saved)
        self._version = Latest(0)  # grows when the file has to change
        self.anchors = Latest(self._find_anchors())
        """The virtual IP of each anchor."""

    def get(self, address: IPAddress) -> Location:
        """Return the last answer about an address."""
        return self._known.get(address, _UNKNOWN)

    def set(self, address: IPAddress, location: Location) -> None:
        """Record an answer."""
        before = self._known.pop(address, _UNKNOWN)  # the newest answer comes last, and wins a disputed anchor
        if location != _UNKNOWN:
            self._known[address] = location
        if location.anchor != before.anchor:
            self.anchors.set(self._find_anchors())
        if (location.is_here, location.anchor) != (before.is_here, before.anchor):
            self._version.set(self._version.value + 1)

    async def keep_saved(self, file: Path) -> None:
        """Write the file after each change, until cancelled."""
        version = 0
        while True:
            version = await self._version.wait_for_change(version)
            try:
                await in_background(partial(_save, file, dict(self._known)))
            except OSError as error:
                logger.warning("%s: %s; a restart without the API may choose the wrong holder", file, error.strerror)
            await sleep(_SAVE_PAUSE_SECONDS)

    async def forget_unused(self, is_in_use: Callable[[IPAddress], bool]) -> None:
        """Forget the addresses that have left the configuration, until cancelled."""
        while True:
            unused = [address for address in self._known if not is_in_use(address)]
            await sleep(UNUSED_SECONDS)
            for address in unused:
                if not is_in_use(address):
                    self.set(address, _UNKNOWN)

    def _find_anchors(self) -> Mapping[Anchor, IPAddress]:
        return {location.anchor: address for address, location in self._known.items() if location.anchor is not None}


def load(file: Path) -> dict[IPAddress, Location]:
    """Read the saved locations. A damaged file counts as empty, because the next read replaces it. Blocks."""
    locations: dict[IPAddress, Location] = {}
    try:
        for address, saved in json.loads(file.read_bytes())["here"].items():
            anchor = None if saved is None else Anchor(IPv4Address(saved[0]), str(saved[1]))
            locations[ip_address(address)] = Location(is_here=True, anchor=anchor)
    except FileNotFoundError:
        pass
    except (OSError, ValueError, LookupError, TypeError, AttributeError) as error:
        logger.warning("%s is ignored, because it cannot be read: %s", file, error)
    return locations


def _save(file: Path, known: Mapping[IPAddress, Location]) -> None:
    here = {str(address): location.anchor for address, location in known.items() if location.is_here}
    save_file(file, json.dumps({"here": here}, default=str).encode())
