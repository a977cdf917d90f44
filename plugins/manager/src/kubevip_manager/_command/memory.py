"""Warns if the container's memory limit is too low, because kube-vip's manifests assume a smaller program."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

MIB = 1 << 20
#: Limits that leave room for the program's files, and for a few hundred Services.
#: docs/how-to/migrate/from-kube-vip.md has figures.
ENOUGH_MIB = 80
ENOUGH_FOR_MORE_MIB = 96


def find_memory_limit(root: Path = Path("/sys/fs/cgroup"), own: Path = Path("/proc/self/cgroup")) -> int | None:
    """Return the lowest memory limit of this process's cgroup and its ancestors in bytes, or None if unlimited."""
    limits: list[int] = []
    with suppress(OSError):
        for line in own.read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if controllers in ("", "memory"):  # version 2, version 1
                name = "memory.limit_in_bytes" if controllers else "memory.max"
                group = Path(path.lstrip("/"))
                for directory in (group, *group.parents):  # a container may see its own cgroup at the top
                    with suppress(OSError, ValueError):  # "max"
                        limits.append(int((root / controllers / directory / name).read_text()))
    return min(limits, default=None)


def check_memory_limit(limit_bytes: int | None, *, does_more: bool) -> str:
    """Return a warning if the limit is too low, or else "".

    :param does_more: the Pod serves Services, or announces routes.
    """
    enough = ENOUGH_FOR_MORE_MIB if does_more else ENOUGH_MIB
    if limit_bytes is None or limit_bytes >= enough * MIB:
        return ""
    return (
        f"the memory limit of {limit_bytes // MIB}Mi is tight for kubevip, and the kernel may kill the Pod; "
        f"raise resources.limits.memory to {enough}Mi"
    )
