"""Finds out whether the kernel drops packets whose answer would leave by another device (`rp_filter`)."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

SYSCTLS = Path("/proc/sys/net/ipv4/conf")


class StrictFilter(NamedTuple):
    """A fact, its consequence and its remedy, for people."""

    fact: str
    consequence: str
    remedy: str


def strict_filter(device: str, default: str, sysctls: Path = SYSCTLS) -> StrictFilter | None:
    """Return the strict filter that hits addresses on `device` while the default route leads by `default`, or None.

    :param sysctls: the folder of the devices' settings.
    """
    if not device or default in ("", device) or setting(device, "rp_filter", sysctls) != 1:
        return None
    return StrictFilter(
        fact=f"rp_filter of {device} is 1 (strict), and the default route leads by {default}",
        consequence=f"the kernel drops packets from other networks to an address on {device}",
        remedy=f"sysctl -w net.ipv4.conf.{device}.rp_filter=2",
    )


def setting(device: str, key: str, sysctls: Path = SYSCTLS) -> int:
    """Return a setting as it counts for a device: the greater of its own and that of all (ip-sysctl.rst)."""

    def read(where: str) -> int:
        try:
            return int((sysctls / where / key).read_text())
        except (OSError, ValueError):
            return 0

    return max(read("all"), read(device))
