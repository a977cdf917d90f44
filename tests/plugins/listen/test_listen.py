"""`kubevip listen` on capture files, and on a device. In integration's test_pair.py, it sees two real holders."""

from __future__ import annotations

import json
import subprocess
import sys
from ipaddress import ip_address
from random import Random

import pytest
from scapy.layers.inet import IP
from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6ND_NS, ICMPv6NDOptDstLLAddr, IPv6
from scapy.layers.l2 import ARP, Ether
from scapy.layers.vrrp import VRRP, VRRPv3
from scapy.utils import wrpcap

from kubevip_daemon._cli.main import main
from kubevip_lab._network.network import open_network
from kubevip_lab._network.sandbox import call

A, B, CLIENT = (f"02:00:00:00:00:0{it}" for it in "abc")
VIP, ALL = "192.0.2.75", "ff:ff:ff:ff:ff:ff"
PROBE = Ether(src=CLIENT, dst=ALL) / ARP(hwsrc=CLIENT, psrc="192.0.2.2", pdst=VIP)
PROBE6 = Ether(src=CLIENT, dst=ALL) / IPv6(src="fe80::c", dst="ff02::1:ff00:75") / ICMPv6ND_NS(tgt="2001:db8::75")


def answer(who):
    return Ether(src=who, dst=CLIENT) / ARP(op=2, hwsrc=who, psrc=VIP, pdst="192.0.2.2")


def announcement(who):
    return Ether(src=who, dst=ALL) / ARP(hwsrc=who, psrc=VIP, pdst=VIP)


def answer6(who):
    said = ICMPv6ND_NA(tgt="2001:db8::75", S=1) / ICMPv6NDOptDstLLAddr(lladdr=who)
    return Ether(src=who, dst=CLIENT) / IPv6(src="2001:db8::75", dst="fe80::c") / said


def advert(who, **fields):
    packet = IP(src=f"192.0.2.{int(who[-1], 16)}", dst="224.0.0.18")
    return Ether(src=who, dst=ALL) / packet / VRRP(**{"vrid": 51, "ipcount": 1, "addrlist": [VIP], **fields})


@pytest.fixture
def read(tmp_path, capsys):
    def read(frames, *options, every=0.1):
        copies = [Ether(bytes(it)) for it in frames]
        for number, frame in enumerate(copies):
            frame.time = 1e9 + number * every
        wrpcap(str(tmp_path / "in.pcap"), copies)
        status = main(["listen", "--read", str(tmp_path / "in.pcap"), *options])
        text = capsys.readouterr().out
        return status, json.loads(text) if "--json" in options else text

    return read


def test_listen_tells_each_news_once_and_sums_up(read) -> None:
    secret = {"authtype": 1, "auth1": 0x73336372, "priority": 150}
    six = (
        Ether(src=B, dst=ALL)
        / IPv6(src="fe80::b", dst="ff02::12")
        / VRRPv3(vrid=6, ipcount=1, adv=10, addrlist=["::6"])
    )
    frames = [advert(A, **secret), advert(A, **secret), PROBE, answer(A), PROBE, answer(A), announcement(B), six]
    status, text = read(frames)
    assert (status, [line[13:] for line in text.splitlines()[:4]]) == (
        0,
        [
            f"VRRP router 51 at 192.0.2.10 ({A}): version 2, every 1 s, priority 150, with a password, for {VIP}",
            f"{A} answers for {VIP}",
            f"{B} announces {VIP}, which was at {A}",
            f"VRRP router 6 at fe80::b ({B}): version 3, every 0.1 s, priority 100, for ::6",
        ],
    )
    assert text.splitlines()[4:] == [
        "",
        "ADDRESS     HARDWARE ADDRESS   ANSWERS  ANNOUNCEMENTS",
        f"192.0.2.75  {A}  2        0",
        f"192.0.2.75  {B}  0        1",
        "",
        "VRRP ID  SOURCE      VERSION  INTERVAL  PRIORITY  ADDRESSES",
        "6        fe80::b     3        0.1 s     100       ::6",
        "51       192.0.2.10  2        1 s       150       192.0.2.75",
    ]
    assert "s3cr" not in json.dumps(read(frames, "--json")[1])


@pytest.mark.parametrize(
    ("frames", "subjects"),
    [
        ([PROBE, answer(A), answer(B)], [VIP]),
        ([PROBE6, answer6(A), answer6(B)], ["2001:db8::75"]),
        ([announcement(A), announcement(B), announcement(A)], [VIP]),
        ([PROBE, answer(A), PROBE, answer(B), announcement(B)], []),
        ([advert(A), advert(A), advert(B, priority=150), advert(A), advert(B, priority=150)], []),
    ],
    ids=["two answers", "two answers by NDP", "defended", "takeover", "preemption"],
)
def test_listen_tells_a_conflict_from_a_takeover(read, frames, subjects) -> None:
    status, heard = read(frames, "--json")
    assert (status, [it["subject"] for it in heard["conflicts"]]) == (len(subjects), subjects)


def test_conflict_of_routers_names_the_fields_that_differ(read) -> None:
    status, text = read([advert(A), advert(B, vrid=52, authtype=1, auth1=7)] * 3, every=0.5)
    line = "CONFLICT: 192.0.2.10 and 192.0.2.11 both claim VRRP router 51; their advertisements differ in id, password"
    assert (status, text.count(line)) == (1, 2)  # when it was heard, and in the summary


@pytest.mark.computing
def test_spoilt_frames_crash_nothing(read) -> None:
    rng, good = Random(36), [bytes(it) for it in (PROBE, PROBE6, answer(A), answer6(A), advert(A))]
    cut = [frame[: rng.choice((rng.randrange(14, len(frame)), 99))] for frame in good * 120]
    spoilt = [bytes(rng.randrange(256) if rng.random() < 0.04 else it for it in frame) for frame in cut]
    assert read(spoilt, "--json")[1]["addresses"]


@pytest.mark.parametrize("content", [None, b"", b"no capture, but some text"])
def test_listen_refuses_what_is_no_capture_file(tmp_path, capsys, content) -> None:
    if content is not None:
        (tmp_path / "in").write_bytes(content)
    assert main(["listen", "--read", str(tmp_path / "in")]) != 0
    assert capsys.readouterr().err.startswith(f"kubevip: {tmp_path}/in")


@pytest.mark.netns
def test_listen_sends_only_when_an_address_is_named(tmp_path, capsys) -> None:
    def body():
        with open_network() as network:
            receiver, other = (network.add_host(name, ip_address(f"10.77.0.{it}")) for it, name in enumerate("ab", 1))
            network.add_ipv6("a"), network.add_ipv6("b")
            asked = (str(other.address), str(other.ipv6_address), "10.77.0.9")
            said = []
            for name, options in (("quiet", ("--interface", "e0")), ("asking", asked)):
                command = [sys.executable, "-m", "kubevip", "listen", *options, "--seconds", "0.5", "--json"]
                command += ["--write", str(tmp_path / name)]
                with receiver.start(command, output=subprocess.PIPE, errors=subprocess.DEVNULL) as process:
                    said.append(json.loads(process.stdout.read()))
            return said

    quiet, asking = call(body)
    assert quiet["addresses"] == []
    assert b"\x08\x06\0\1\x08\0" not in (tmp_path / "quiet").read_bytes()  # no ARP
    heard = [(it["address"], it["hardware_address"]) for it in asking["addresses"]]
    assert heard == [("10.77.0.2", "02:00:0a:4d:00:02"), ("fd77::a4d:2", "02:00:0a:4d:00:02")]
    assert (asking["unanswered"], (tmp_path / "asking").stat().st_mode & 0o777) == (["10.77.0.9"], 0o600)
    assert main(["listen", "--read", str(tmp_path / "asking")]) == 0
    assert "02:00:0a:4d:00:02 answers for fd77::a4d:2" in capsys.readouterr().out
