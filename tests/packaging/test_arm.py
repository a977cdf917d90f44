"""On 32-bit ARM: Debian's Python for it under qemu, where `make armhf` has unpacked both."""

from __future__ import annotations

import os
import site
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.arm import find_arm_python
from tests.support.checkout import ROOT

pytestmark = pytest.mark.packaging

#: Every native structure and wire format, as hexadecimal digits: they are the same bytes for every word size.
STRUCTURES = """
from ipaddress import ip_address, ip_network
from kubevip_announce_arp._address.fence.tables import FenceTables
from kubevip_announce_arp._netlink import route
from kubevip_netfilter import sock_diag
from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._wire.codec import Envelope, Ping
from kubevip_netfilter import nftables

four, six = ip_address("192.0.2.7"), ip_address("2001:db8::7")
for address, subnet in ((four, ip_network("192.0.2.0/24")), (six, ip_network("2001:db8::/64"))):
    print(route.set_address(address, 3, address.max_prefixlen, lifetime_seconds=10, is_new=True).hex())
    print(route.delete_address(address, 3, address.max_prefixlen).hex())
    print(route.set_route(subnet, address, 3, lifetime_seconds=10).hex())
    print(sock_diag.program_for([address]).hex())
print(Envelope(cluster="x", sender=Process(name="n1", incarnation=1 << 40, disk_id=1 << 47)).enclose(Ping()).hex())
print(nftables.batch(FenceTables("x").install(bytes(12)), 1)[0].hex())
print(nftables.batch(FenceTables("x").add_keys({1: 150}), 1)[0].hex())
"""

#: What an administrator types first.
COMMANDS = """
from kubevip_daemon._cli.main import main

assert main(["version"]) == 0
assert main(["check", sys.argv[2]]) == 0
"""


def test_kubevip_checks_a_file_on_32_bit_arm(tmp_path: Path) -> None:
    """The machine's devices are read on the way, and every plugin is loaded."""
    command = find_arm_python()
    packages, file = site.getsitepackages()[0], ROOT / "examples" / "config.yaml"
    begin = "import site, sys; site.addsitedir(sys.argv[1])\n"
    found = run([*command, "-c", begin + STRUCTURES + COMMANDS, packages, str(file)])
    expected = run([sys.executable, "-c", begin + STRUCTURES, packages])
    assert found[: len(expected)] == expected
    assert [line.partition(" ")[0] for line in found[len(expected) :]] == ["kubevip", "ok:"]


def run(command: list[str]) -> list[str]:
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, env={"PATH": os.defpath})
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()
