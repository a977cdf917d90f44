"""The fence in a real kernel, beside a model: after any steps, an address answers only while its group is open."""

from __future__ import annotations

import socket
import time
from random import Random

import pytest

from kubevip_announce_arp._address.fence.fence import GATE_NAMES, GROUPS_WITH_CHAINS, Fence
from kubevip_announce_arp._address.fence.tables import table_name
from kubevip_netfilter.nftables_writer import WriterSocket

pytestmark = [pytest.mark.netns, pytest.mark.quick]

ADDRESSES = [f"10.9.0.{number}" for number in range(100, 104)]
GROUPS = ["a", "b", "c", "d"]
LONG_SECONDS = 40


def answers(address: str, patience: float) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((address, 0))
        sock.settimeout(patience)
        try:
            sock.sendto(b"x", sock.getsockname())
            return sock.recv(1) == b"x"
        except PermissionError, TimeoutError:
            return False


def new_fence() -> Fence:
    return Fence(WriterSocket(table_name("test")))


@pytest.mark.parametrize("seed", range(3))
def test_fence_passes_what_its_model_passes(wire, shell, seed: int) -> None:
    shell("; ".join(["ip link set lo up", *(f"ip address add {address}/32 dev e0" for address in ADDRESSES)]))
    rng, fence, steps = Random(seed), new_fence(), []
    group_of, gate_of, opened = {}, {}, set()
    fence.install()
    fence.add((name, b"") for name in (*map(str, range(GROUPS_WITH_CHAINS - 1)), *GROUPS))  # three share chains
    for _ in range(150):
        address, group, gate = rng.choice(ADDRESSES), rng.choice(GROUPS), rng.choice(GATE_NAMES)
        step = rng.choice(
            ["add", "lead", "open gate"] * 3 + ["discard", "close", "close gate", "open", "anew", "adopt"]
        )
        steps.append((step, address, group, gate))
        match step:
            case "add":
                fence.add([(group, socket.inet_aton(address))])
                group_of[address] = group
            case "discard":
                fence.discard([(group, socket.inet_aton(address))])
                if group_of.get(address) == group:
                    del group_of[address]
            case "lead":
                fence.lead({group: gate})
                gate_of[group] = gate
                opened.discard(group)
            case "open" | "open gate":
                fence_key = gate_of.get(group, group) if step == "open" else gate
                assert fence.renew({fence_key: time.monotonic() + LONG_SECONDS}, LONG_SECONDS).opened == {fence_key}
                opened.add(fence_key)
            case "close" | "close gate":
                name = group if step == "close" else gate
                fence.close([name])
                gate_of.pop(name, None)
                opened.discard(name)
            case "anew":
                fence.install()
                opened.clear()
            case "adopt":
                before, fence = fence, new_fence()
                assert fence.adopt(before.describe())
                before.close_sockets()
                if GATE_NAMES[1] in gate_of.values():  # the next version calls the gate in use its first
                    other = dict(zip(GATE_NAMES, reversed(GATE_NAMES), strict=True))
                    gate_of = {name: other[it] for name, it in gate_of.items()}
                    opened = {other.get(it, it) for it in opened}
        for each in ADDRESSES:
            owner = group_of.get(each)
            passes = owner is None or gate_of.get(owner, owner) in opened
            assert answers(each, 10 if passes else 0.001) == passes, (each, steps)
