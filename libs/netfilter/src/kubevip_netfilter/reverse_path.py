"""Detects strict reverse path filtering (`rp_filter`), which drops a packet if its reply uses another interface."""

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
    """Describe the strict filter that affects `device` if the default route uses `default`; None if there is none.

    :param sysctls: the directory of the interfaces' settings.
    """
    if not device or default in ("", device) or setting(device, "rp_filter", sysctls) != 1:
        return None
    return StrictFilter(
        fact=f"rp_filter of {device} is 1 (strict), and the default route uses {default}",
        consequence=f"the kernel drops packets from other networks to an address on {device}",
        remedy=f"sysctl -w net.ipv4.conf.{device}.rp_filter=2",
    )


def setting(device: str, key: str, sysctls: Path = SYSCTLS) -> int:
    """Return the effective value of a setting: the maximum of the interface's and that of `all` (ip-sysctl.rst)."""

    def read(where: str) -> int:
        try:
            return int((sysctls / where / key).read_text())
        except OSError, ValueError:
            return 0

    return max(read("all"), read(device))
