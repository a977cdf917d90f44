"""The announcer "probe"."""

import os

import anyio
import pytest
from attrs import evolve
from tests.plugins.announce_cloud.nodes import make_vip, open_node, prepared, read_keys
from tests.support.networks.ipv6 import has_ipv6_loopback

from kubevip.testing import Wire, check_announcer, free_port, make_host
from kubevip_announce_cloud.plugin import PROBE
from kubevip_observing.server import ServingError

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]

FIRST = "203.0.113.5"
SECOND = "2001:db8::5"


async def send(port, path="/", method="GET", host="127.0.0.1"):
    stream = await anyio.connect_tcp(host, port)
    await stream.send(f"{method} {path} HTTP/1.0\r\n\r\n".encode())
    return stream


async def read_status(stream):
    async with stream:
        return int((await stream.receive()).split()[1])


async def ask(*arguments):
    return await read_status(await send(*arguments))


async def test_probe_asks_the_port_filter_to_spare_its_port(tmp_path):
    port = free_port()
    host = make_host(tmp_path)
    async with PROBE.open(PROBE.config(port=port), host):
        assert list(host.shared("probed ports").value) == [f"tcp/{port}"]
    assert not host.shared("probed ports").value


@pytest.mark.process
async def test_probe_keeps_the_duties_of_an_announcer(tmp_path):
    port = free_port()

    async def passes():
        try:
            return await ask(port, f"/{FIRST}") == 200
        except OSError:
            return False

    config = read_keys(PROBE, {"port": port})
    vip = evolve(make_vip(FIRST), is_routed=False)  # unlike a cloud's API, the probe withdraws
    await check_announcer(
        lambda: PROBE.open(config, make_host(tmp_path)), vip, Wire(is_reachable=passes), quiet_seconds=0.01
    )


async def test_probe_passes_only_during_the_tenure(tmp_path):
    port = free_port()

    async def statuses():
        return [await ask(port, path) for path in ("/", f"/{FIRST}", f"/{SECOND}")]

    async with open_node(PROBE, {"port": port}, tmp_path, FIRST, SECOND) as node:
        assert await statuses() == [503, 503, 503]
        await node.take(FIRST)
        assert await statuses() == [503, 200, 503]
        await node.take(SECOND)
        assert await statuses() == [200, 200, 200]
        assert [await ask(port, "/", method) for method in ("HEAD", "OPTIONS", "POST")] == [200, 200, 405]
        assert await ask(port, "/healthz") == 404
        if has_ipv6_loopback():
            assert await ask(port, "/", "GET", "::1") == 200
        node.tenure.end()  # nobody has told the announcer, as after a freeze
        assert await statuses() == [503, 200, 503]


async def test_probe_follows_the_newest_tenure(tmp_path):
    port = free_port()
    async with open_node(PROBE, {"port": port}, tmp_path, FIRST) as node:
        await node.take()
        async with node.announcer.announce(make_vip(FIRST), node.tenure, lambda health: None):
            await node.announcer.silence_all([node.tenure])
            assert await ask(port) == 503
            await node.take()
        assert await ask(port) == 200
        await node.wait_until_announced(FIRST)  # and withdrawn, although the lease is still valid
        assert await ask(port) == 503


async def test_probe_fails_without_any_address(tmp_path):
    port = free_port()
    async with open_node(PROBE, {"port": port}, tmp_path):
        assert await ask(port) == 503
        with pytest.raises(ServingError, match="another program listens there; change port"):
            async with open_node(PROBE, {"port": port}, tmp_path):
                pass


async def test_probe_during_an_upgrade_waits_and_passes(tmp_path):
    keys = {"port": free_port()}
    async with open_node(PROBE, keys, tmp_path, FIRST) as old, old.announcer.hand_over(8) as describe:
        await old.take()
        handover = describe()
        handover = evolve(handover, descriptors=tuple(map(os.dup, handover.descriptors)))
    waiting = await send(keys["port"])
    host = evolve(make_host(tmp_path), handed_over=handover)
    async with PROBE.open(read_keys(PROBE, keys), host) as announcer, prepared(announcer, [FIRST]) as new:
        await anyio.sleep(0.05)
        await new.take()
        assert await read_status(waiting) == 200
