"""Tells `init` and `join` whether this machine's network can move a virtual IP: by ARP, or by a cloud's API."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import anyio
from attrs import evolve

if TYPE_CHECKING:
    from kubevip import Finding, VirtualIP
    from kubevip.cli import Survey

GUIDE = 'see "Move a virtual IP in a cloud" in the manual'
CLOUD_ADVICE = f"In most clouds and at most hosters, ARP cannot move an address: {GUIDE}"
EXAMINE_SECONDS = 20.0

FIRMWARE = Path("/sys/class/dmi/id")
#: The file in `FIRMWARE` and its content, by which cloud-init (ds-identify) or systemd (virt.c) recognizes a cloud.
_CLOUDS = {
    "AWS": ("sys_vendor", "Amazon EC2"),
    "Azure": ("chassis_asset_tag", "7783-7084-3265-9085-8269-3286-77"),
    "DigitalOcean": ("sys_vendor", "DigitalOcean"),
    "Google Cloud": ("product_name", "Google Compute Engine"),
    "Hetzner": ("sys_vendor", "Hetzner"),
    "OpenStack": ("product_name", "OpenStack Nova"),
    "Oracle Cloud": ("chassis_asset_tag", "OracleCloud.com"),
}


def uses_arp(vip: VirtualIP) -> bool:
    """Return whether clients find the holder by ARP or NDP."""
    return "arp" in vip.announcers and not vip.is_routed


def warn_of_cloud() -> None:
    """Print a warning on a cloud's machine, whose subnet can look like a LAN.

    This is no reason to refuse, because ARP does work in an overlay network between such machines.
    """
    for cloud, (file, content) in _CLOUDS.items():
        with suppress(OSError):
            if (FIRMWARE / file).read_text(errors="replace").strip() == content:
                print(f"Warning: this machine runs on {cloud}. {CLOUD_ADVICE}.", flush=True)


async def examine_announcers(found: Survey) -> list[str]:
    """Return why the cloud would not move the addresses to this machine, as `kubevip doctor` does. Moves nothing."""
    problems: list[str] = []
    routed = {answer.instance.name: answer for answer in found.answers if answer.instance.provider.is_routed}
    for name, answer in routed.items():
        examine = answer.instance.provider.examine
        if examine is None:
            continue
        outlook = evolve(answer.outlook, vips=tuple(vip for vip in found.resolved.vips if name in vip.announcers))
        try:
            with anyio.fail_after(EXAMINE_SECONDS):
                findings = await examine(answer.instance.config, outlook)
        except TimeoutError:
            problems.append(f"announcer {name}: no answer within {EXAMINE_SECONDS:g} s")
        else:
            problems += (f"announcer {name}: {_describe(it)}" for it in findings if not it.is_good)
    return problems


def _describe(finding: Finding) -> str:
    return "; ".join(filter(None, (finding.fact, finding.consequence, finding.remedy)))
