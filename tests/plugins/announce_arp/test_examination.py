"""The findings of `kubevip doctor` about addresses and their announcements."""

from __future__ import annotations

import os
from ipaddress import ip_address, ip_interface
from typing import TYPE_CHECKING, Any

import pytest
from anyio import create_task_group, sleep

from kubevip import Interface, Machine, Outlook, VirtualIP
from kubevip_announce_arp import _examination
from kubevip_announce_arp._capabilities import CAP_NET_RAW
from kubevip_announce_arp._config import AddressConfig, ArpConfig
from kubevip_announce_arp._examination import examine_arp, settings

if TYPE_CHECKING:
    from pathlib import Path

VIP = VirtualIP(name="api", address=ip_address("10.9.0.100"), group="api", interface="e0")


def outlook(*addresses: str, default: str = "e0", **fields: Any) -> Outlook:
    """Return one with the device e0, and e1 if there is a second address."""
    devices = (Interface(name=f"e{index}", addresses=(ip_interface(it),)) for index, it in enumerate(addresses))
    machine = Machine(interfaces=tuple(devices), default_device4=default)
    return Outlook(node_name="n1", instance="test", machine=machine, vips=(VIP,), devices={"api": "e0"}, **fields)


@pytest.mark.parametrize(
    ("values", "second", "default", "facts"),
    [
        ({"e0/rp_filter": 1}, "10.8.0.1/24", "e0", []),
        (
            {"e0/rp_filter": 1},
            "10.8.0.1/24",
            "e1",
            ["rp_filter of e0 is 1 (strict), and the default route uses e1"],
        ),
        ({"all/rp_filter": 1, "e0/rp_filter": 2}, "10.8.0.1/24", "e1", []),
        (
            {},
            "10.9.0.2/24",
            "e0",
            ["e0 and e1 are in one subnet, and arp_ignore is 0", "e0 and e1 are in one subnet, and arp_announce is 0"],
        ),
        ({"all/arp_ignore": 1, "e0/arp_announce": 2}, "10.9.0.2/24", "e0", []),
    ],
)
def test_doctor_knows_which_settings_do_harm(
    tmp_path: Path, values: dict[str, int], second: str, default: str, facts: list[str]
) -> None:
    for name, value in values.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(f"{value}\n")
    found = list(settings(outlook("10.9.0.1/24", second, default=default), tmp_path))
    assert [finding.fact for finding in found] == facts
    assert all(finding.remedy.startswith("sysctl -w net.ipv4.conf.") for finding in found)


@pytest.mark.netns
@pytest.mark.anyio
@pytest.mark.parametrize(
    ("holder", "is_good", "fact"),
    [
        ("n2", True, "and has to be n2"),
        ("n1", False, "another machine answers for 10.9.0.100"),
        (None, False, "knows no holder"),
    ],
)
async def test_doctor_finds_another_machine_with_the_address(wire: Any, holder: str, is_good: bool, fact: str) -> None:
    status = {"vips": [{"name": "api", "holder": holder}]}

    async def answer() -> None:
        while True:
            await sleep(0.01)
            if wire.heard():
                wire.send(wire.arp(2, "10.9.0.100", "10.9.0.1"))

    async with create_task_group() as tg:
        tg.start_soon(answer)
        findings = await examine_arp(ArpConfig(), outlook("10.9.0.1/24", status=status))
        tg.cancel_scope.cancel()
    (finding,) = findings
    assert (finding.is_good, fact in finding.fact, "02:00:00:00:aa:02" in finding.fact) == (is_good, True, True)


@pytest.mark.anyio
async def test_doctor_says_that_the_fence_needs_raw_sockets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_examination, "find_missing", lambda needed: ["CAP_NET_RAW"] * (needed == CAP_NET_RAW))
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    finding = (await _examination.examine_address(AddressConfig(), outlook("10.9.0.1/24")))[-1]
    assert finding.fact == "needs CAP_NET_RAW, which this process lacks"
    assert finding.consequence.startswith("a hung process keeps its addresses")
