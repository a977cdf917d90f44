"""Checks that this process has the capabilities that an announcer needs (capabilities(7))."""

from __future__ import annotations

from pathlib import Path

from kubevip.errors import NotPermittedError

# linux/capability.h
CAP_NET_ADMIN = 12
CAP_NET_RAW = 13
_NAMES = {CAP_NET_ADMIN: "CAP_NET_ADMIN", CAP_NET_RAW: "CAP_NET_RAW"}
_STATUS = Path("/proc/thread-self/status")


def find_missing(*needed: int, status: Path = _STATUS) -> list[str]:
    """Return the names of the needed capabilities that this process lacks; none where it cannot read them."""
    try:
        text = status.read_text()
    except OSError:  # the kernel refuses the work later
        return []
    effective = next((int(line.split()[1], 16) for line in text.splitlines() if line.startswith("CapEff:")), -1)
    return [_NAMES[number] for number in needed if not effective >> number & 1]


def require(announcer: str, *needed: int, status: Path = _STATUS) -> None:
    """Check that this process has the capabilities that an announcer needs.

    :raises NotPermittedError: naming the missing ones.
    """
    missing = find_missing(*needed, status=status)
    if missing:
        raise NotPermittedError(
            f"announcer {announcer} needs {' and '.join(missing)}, which this process lacks: run as root, or grant it "
            f"(systemd: AmbientCapabilities={' '.join(missing)})"
        )
