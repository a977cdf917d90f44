"""Checks that this process has the Linux capabilities to assign and announce virtual IPs (capabilities(7)).

`plugin.py` calls `require` before it starts an announcer (one of the plugins "address", "arp" and "virtual-routes"), so
that a missing capability gives a clear error at startup.
"""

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
    except OSError:  # if a capability is missing, the kernel refuses the work later
        return []
    # A bit mask. If the line is missing, -1 has all bits set.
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
