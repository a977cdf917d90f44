from __future__ import annotations

from ipaddress import ip_address, ip_interface
from typing import TYPE_CHECKING

import attrs
import pytest

from kubevip import Duration, Interface, Machine, Outlook, Severity, VirtualIP
from kubevip.testing import check_plugin
from kubevip_announce_arp import plugin
from kubevip_announce_arp._address.assigning import records
from kubevip_announce_arp._address.assigning.records import Ownership
from kubevip_announce_arp._config import AddressConfig, ArpConfig, FencePolicy
from kubevip_announce_arp._describe import describe_address, describe_arp
from kubevip_announce_arp._netlink.devices import Devices
from kubevip_netfilter.devices import AddressEvent, Device

if TYPE_CHECKING:
    from pathlib import Path

VIPS = (
    VirtualIP(name="api4", address=ip_address("192.168.0.75"), group="api"),
    VirtualIP(name="api6", address=ip_address("2001:db8::75"), group="api"),
)
MACHINE = Machine(
    interfaces=(
        Interface(
            name="ens18", addresses=tuple(map(ip_interface, ("192.168.0.71/24", "192.168.0.76/32", "2001:db8::71/64")))
        ),
    )
)


def outlook(*vips: VirtualIP, **devices: str) -> Outlook:
    return Outlook(node_name="n2", instance="default", machine=MACHINE, vips=vips, devices=devices)


@pytest.mark.process
def test_entry_module_is_as_core_wants_it() -> None:
    names = [provider.name for _, provider in check_plugin(plugin).providers]
    assert names == ["address", "arp", "virtual-routes"]


def test_plan_names_device_addresses_lifetime_and_fence() -> None:
    found = describe_address(AddressConfig(), outlook(*VIPS, api4="ens18", api6="ens18"))
    assert found.lines == ("ens18 += 192.168.0.75/32 2001:db8::75/128 (lifetime 10 s, fenced)",)
    assert found.problems == ()
    found = describe_address(AddressConfig(fence=FencePolicy.OFF), outlook(*VIPS, api4="ens18", api6="ens19"))
    addresses = "ens18 += 192.168.0.75/32, ens19 += 2001:db8::75/128"
    assert found.lines == (f"{addresses} (lifetime 2 s, not fenced: raft waits 4.5 s before a failover)",)


@pytest.mark.parametrize(
    ("written", "default", "warning"),
    [
        ("192.168.0.75", "ens18", ""),
        ("192.168.7.75", "ens18", "replies leave through ens18, the interface of the default route"),
        ("192.168.7.75/24", "ens18", ""),
        ("192.168.7.75", "ens19", "clients reach it only where a router sends it here"),
        ("192.168.7.75/24", "ens19", ""),
        ("10.7.0.75", "ens18", ""),
        (
            "10.8.0.75/16",
            "ens18",
            "10.8.0.0/16 is the subnet of ens20, too, so replies leave through ens20: put 10.8.0.75 on",
        ),
    ],
)
def test_check_warns_when_answers_leave_elsewhere(written: str, default: str, warning: str) -> None:
    ens19 = Interface(name="ens19", addresses=(ip_interface("192.168.0.80/24"), ip_interface("10.7.0.1/16")))
    ens20 = Interface(name="ens20", addresses=(ip_interface("10.8.0.1/16"),))
    machine = Machine(interfaces=(*MACHINE.interfaces, ens19, ens20), default_device4=default)
    address, _, length = written.partition("/")
    vip = VirtualIP(
        name="api",
        address=ip_address(address),
        prefix_length=int(length) if length else None,
        group="api",
        interface="ens19",
    )
    found = describe_arp(ArpConfig(), attrs.evolve(outlook(vip, api="ens19"), machine=machine))
    assert [problem.severity for problem in found.problems] == [Severity.WARNING] * bool(warning)
    assert all(warning in problem.message for problem in found.problems)


def describe_on_tunnel(asker, **fields):
    tunnel = Interface(name="wg0", addresses=(ip_interface("10.7.0.1/24"),), unfit_for_arp="wg0 has no ARP")
    vip = attrs.evolve(VIPS[0], **fields)
    facts = attrs.evolve(outlook(vip, api4="wg0"), machine=Machine(interfaces=(tunnel,)), asker=asker)
    return describe_arp(ArpConfig(), facts)


@pytest.mark.parametrize(
    ("asker", "fields", "severity"),
    [
        ("daemon", {"interface": "wg0"}, Severity.ERROR),
        ("daemon", {}, Severity.ERROR),
        ("node", {"interface": "wg0"}, Severity.ERROR),
        ("node", {"address": ip_address("10.7.0.75")}, Severity.ERROR),
        ("node", {}, Severity.WARNING),  # a laptop whose default route leads into a VPN
        ("elsewhere", {"interface": "wg0"}, Severity.WARNING),
    ],
)
def test_check_refuses_an_interface_without_arp(asker, fields, severity):
    found = describe_on_tunnel(asker, **fields)
    assert [(it.severity, "wg0 has no ARP" in it.message) for it in found.problems] == [(severity, True)]
    assert found.cannot_hold == ("api4",)


def test_check_accepts_such_an_interface_if_arp_is_optional():
    found = describe_on_tunnel("daemon", interface="wg0", optional_announcers=("arp",))
    assert (found.lines, found.problems, found.cannot_hold) == ((), (), ())


def test_plan_names_the_times_of_announcements() -> None:
    assert describe_arp(ArpConfig(), outlook(*VIPS)).lines == ("GARP+NA at once, +1.1 s, +2.2 s, every 60 s",)
    quick = ArpConfig(count=2, interval=Duration(0.5), refresh=Duration(0))
    assert describe_arp(quick, outlook(VIPS[1])).lines == ("NA at once, +0.5 s",)
    assert describe_arp(ArpConfig(), outlook()).lines == ()


def test_check_warns_of_a_missing_device() -> None:
    vip = VirtualIP(name="web", address=ip_address("192.168.0.76"), group="web", interface="ens19")
    found = describe_address(AddressConfig(), outlook(vip))
    assert found.lines == ()
    assert [(problem.message, problem.severity) for problem in found.problems] == [
        ("ens19 does not exist on this machine; n2 cannot hold group web", Severity.WARNING)
    ]


def test_check_warns_of_a_host_address_that_is_there() -> None:
    vip = VirtualIP(name="web", address=ip_address("192.168.0.76"), group="web")
    found = describe_address(AddressConfig(), outlook(vip, web="ens18"))
    assert [(it.message, it.severity) for it in found.problems] == [
        ("192.168.0.76 is already on ens18; unless that is a running kubevip, n2 cannot hold web", Severity.WARNING)
    ]


@pytest.mark.parametrize(
    ("make", "field"),
    [
        (lambda: AddressConfig(lifetime=Duration(1.5)), "lifetime"),
        (lambda: AddressConfig(lifetime=Duration(4), renew=Duration(3)), "renew"),
        (lambda: AddressConfig(probes=11), "probes"),
        (lambda: AddressConfig(probe_interval=Duration(9)), "probeInterval"),
        (lambda: ArpConfig(count=0), "count"),
        (lambda: ArpConfig(interval=Duration(0)), "interval"),
        (lambda: ArpConfig(refresh=Duration(0.5)), "refresh"),
        (lambda: ArpConfig(rate=1), "rate"),
    ],
)
def test_configuration_refuses_senseless_settings_by_name(make: object, field: str) -> None:
    with pytest.raises(ValueError, match=f"^{field}: "):
        make()


def test_records_are_read_as_they_were_written(tmp_path: Path) -> None:
    owned = {Ownership("192.0.2.1", "e0"), Ownership("2001:db8::1", "e1")}
    records.write_owned(tmp_path, owned)
    records.write_announced(tmp_path, {"192.0.2.1"})
    assert records.read_owned(tmp_path) == owned
    assert records.read_announced(tmp_path) == {"192.0.2.1"}
    assert sorted(path.name for path in tmp_path.iterdir()) == ["announced.json", "owned.json"]


def test_record_of_another_boot_owns_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    records.write_owned(tmp_path, [Ownership("192.0.2.1", "e0")])
    monkeypatch.setattr(records, "boot_id", lambda: "another")
    assert records.read_owned(tmp_path) == frozenset()


def test_error_names_a_record_that_cannot_be_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("os.fsync", fail)
    with pytest.raises(OSError, match="No space left on device") as caught:
        records.write_announced(tmp_path, {"192.0.2.1"})
    assert caught.value.filename == str(tmp_path / "announced.json")


@pytest.mark.parametrize("content", ["", "{", "[]", '{"addresses": 7}', '{"boot": 1, "addresses": [1]}', "\0" * 100])
def test_damaged_record_is_empty(tmp_path: Path, content: str) -> None:
    for name in (records.OWNED, records.ANNOUNCED):
        (tmp_path / name).write_text(content)
    assert records.read_owned(tmp_path) == frozenset()
    assert records.read_announced(tmp_path) <= {"1"}


@pytest.mark.parametrize(
    ("device", "trouble", "unfit"),
    [
        (Device(ifindex=1, name="e0", hardware_address=bytes(6)), "", ""),
        (Device(ifindex=1, name="e0", hardware_address=bytes(6), flags=0x1), "link e0 has no carrier", ""),
        (Device(ifindex=1, name="e0", hardware_address=bytes(6), flags=0), "link e0 is down", ""),
        (Device(ifindex=1, name="lo", flags=0x10009), "", "a loopback interface"),
        (Device(ifindex=1, name="wg0", flags=0x10011), "", "a point-to-point interface"),
        (Device(ifindex=1, name="d0", flags=0x10081), "", "a NOARP interface"),
        (Device(ifindex=1, name="ib0", hardware_type=32), "", "not an Ethernet interface"),
    ],
)
def test_device_says_what_it_is_good_for(device: Device, trouble: str, unfit: str) -> None:
    assert device.trouble == trouble
    assert unfit in device.unfit_for_arp
    assert bool(device.unfit_for_arp) == bool(unfit)


def test_devices_follow_the_events_of_the_kernel() -> None:
    devices = Devices()
    own, vip = ip_address("10.9.0.1"), ip_address("10.9.0.100")
    devices.apply_event(Device(4, "e0", 0x11043, 1, bytes(6), 0, "veth", False))
    devices.apply_event(AddressEvent(4, own, 24, False, True, 0))
    devices.apply_event(AddressEvent(4, vip, 32, False, False, 107))
    assert devices.machine().device_for(vip) == "e0"
    assert devices.has(4, vip)
    devices.apply_event(AddressEvent(4, vip, 32, True, False, 107))
    assert devices.where(vip) == ()
    devices.apply_event(AddressEvent(4, own, 24, True, True, 0))
    assert devices.machine().device_for(vip) == ""
    devices.apply_event(Device(4, "e0", 0, 1, bytes(6), 0, "veth", True))
    assert devices.device(4) is None
