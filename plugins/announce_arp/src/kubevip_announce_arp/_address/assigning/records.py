"""Reads and writes two JSON files in the state directory, which tell a restarted daemon about its virtual IPs.

`owned.json` lists the addresses that the daemon assigned, so that it can remove them after a crash (`owned.py`).
`announced.json` lists the addresses that were ever announced, because those need fewer probes for duplicates
(`_address/known.py`). A missing or damaged file counts as empty.
"""

from __future__ import annotations

import json
import logging
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, cast

from kubevip import save_file
from kubevip.status import items, rows, text

if TYPE_CHECKING:
    from collections.abc import Iterable

_logger = logging.getLogger("kubevip.address")

OWNED = "owned.json"
ANNOUNCED = "announced.json"


class Ownership(NamedTuple):
    """An address that this daemon put on an interface."""

    address: str
    device: str


def boot_id() -> str:
    """Return the identity of this boot of the kernel; "" where the kernel gives none."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""


def write_owned(directory: Path, owned: Iterable[Ownership]) -> None:
    """Replace the record of owned addresses, before one is put on an interface.

    Addresses do not survive a reboot, so the record names the boot that it belongs to. It is not synced to disk,
    because a failover waits for this write. A failure is only logged, so that a full disk keeps no address down: the
    fence lists the addresses too (`_address/leftovers.py`).
    """
    content = {"boot": boot_id(), "addresses": [it._asdict() for it in sorted(owned)]}
    try:
        _replace(directory / OWNED, content, sync=False)
    except OSError as error:
        _logger.warning("record=%s cannot be written: %s", directory / OWNED, error.strerror)


def read_owned(directory: Path) -> frozenset[Ownership]:
    """Return which addresses this daemon put on interfaces since the machine booted."""
    content = _read(directory / OWNED)
    if content.get("boot") != boot_id():
        return frozenset()
    return frozenset(Ownership(text(it, "address"), text(it, "device")) for it in rows(content, "addresses"))


def write_announced(directory: Path, addresses: Iterable[str]) -> None:
    """Replace the record of addresses that were announced here at some time."""
    _replace(directory / ANNOUNCED, {"addresses": sorted(addresses)}, sync=True)


def read_announced(directory: Path) -> frozenset[str]:
    """Return which addresses were announced here at some time."""
    return frozenset(map(str, items(_read(directory / ANNOUNCED), "addresses")))


def _read(path: Path) -> dict[str, object]:
    try:
        content: object = json.loads(path.read_bytes())
    except FileNotFoundError:
        return {}
    except (OSError, ValueError) as error:  # cut short by a power loss, or edited
        _logger.warning("record=%s is ignored, because it cannot be read: %s", path, error)
        return {}
    return cast("dict[str, object]", content) if isinstance(content, dict) else {}


def _replace(path: Path, content: object, *, sync: bool) -> None:
    save_file(path, json.dumps(content).encode() + b"\n", sync=sync)
