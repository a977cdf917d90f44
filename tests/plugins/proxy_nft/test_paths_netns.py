"""Set-ups in which the kernel loses packets: the fault is named, and clients are served after each proposed fix."""

import re
from pathlib import Path
from types import SimpleNamespace

import pytest
from anyio import to_thread
from attrs import evolve
from tests.support.proxies.nft_hosts import PORT, VIPS, ask, ignore, listener, play, run, say_soon
from tests.support.waiting import until

from kubevip import Backend, LoadBalancer, VirtualIP
from kubevip._plugins.machine import read_machine
from kubevip_proxy_nft._kernel.settings import read_conditions
from kubevip_proxy_nft._paths import examine_paths

pytestmark = pytest.mark.netns


def examine(backend, device):
    balancer = LoadBalancer(name="dns", protocol="udp", proxy="nft", port=PORT, bind_to=("v",), backends=(backend,))
    vip = VirtualIP(name="v", address=VIPS[4], group="v")
    outlook = SimpleNamespace(load_balancers=[balancer], vips=[vip], devices={"v": device}, machine=read_machine())
    return examine_paths(outlook, read_conditions())


def ask_once(scene):
    with scene.connect("udp", 4) as client:
        return say_soon(client)[:1]


def set_kernel(setting):
    name, value = setting.split("=")
    Path("/proc/sys", *name.split(".")).write_text(value)


@pytest.mark.skipif(not Path("/proc/sys/net/bridge").exists(), reason="br_netfilter is not loaded")
def test_bridge_with_br_netfilter_is_named():
    async def act(scene, proxy):
        run("ip", "address", "flush", "dev", "e0")
        run("ip", "link", "add", "vmbr0", "up", "type", "bridge")
        run("ip", "link", "set", "e0", "master", "vmbr0")
        for address in (f"{scene.node.address}/24", f"{VIPS[4]}/32"):
            run("ip", "address", "add", address, "dev", "vmbr0")
        set_kernel("net.bridge.bridge-nf-call-iptables=1")
        backend = scene.backend("a")
        async with proxy.serve(listener("udp", 4, backend), ignore):
            assert [ask_once(scene) for _ in range(3)] == [""] * 3
            (finding,) = examine(backend, "vmbr0")
            set_kernel(re.search(r"sysctl -w (\S+0)", finding.remedy)[1])
            await until(lambda: ask_once(scene), "a")
            assert examine(backend, "vmbr0") == []

    play(act)


def test_source_rule_that_misses_the_replies_is_named():
    async def act(scene, proxy):
        client = str(scene.client.address)
        run("ip", "link", "add", "other", "up", "type", "bridge")
        run("ip", "route", "add", client, "dev", "other")
        run("ip", "route", "add", client, "dev", "e0", "table", "100")
        run("ip", "rule", "add", "from", str(VIPS[4]), "lookup", "100")
        for device in ("all", "e0"):
            set_kernel(f"net.ipv4.conf.{device}.rp_filter=0")
        backend = scene.backend("a")
        async with proxy.serve(listener("udp", 4, backend), ignore):
            assert [ask_once(scene) for _ in range(3)] == [""] * 3
            (finding,) = examine(backend, "e0")
            run(*finding.remedy.split())
            await until(lambda: ask_once(scene), "a")
            assert examine(backend, "e0") == []

    play(act)


@pytest.mark.parametrize("protocol", ["tcp", "udp"])
def test_loopback_backend_serves_once_the_kernel_routes_it(protocol):
    async def act(scene, proxy):
        scene = evolve(scene, backends={"n": scene.node}, servers={})
        scene.start("n", address="::ffff:127.0.0.1")
        reports = []
        async with proxy.serve(listener(protocol, 4, Backend(address="127.0.0.1", port=9000)), reports.append):
            assert "route_localnet" in reports[-1].backends[0].reason
            set_kernel("net.ipv4.conf.all.route_localnet=1")
            proxy._settings.refresh_settings()
            await until(lambda: to_thread.run_sync(ask, scene, protocol, 4), f"n {scene.client.address}")
            assert ask(scene, protocol, 4, scene.node)[0] == "n"
        scene.stop("n")

    play(act)
