"""The proxy `nft` reports unchecked backends, and lets other proxies find the loops that lead through it."""

from ipaddress import ip_address

import anyio
import pytest
from attrs import evolve
from tests.support.proxies.http_routes import read
from tests.support.proxies.nft_hosts import PORT, VIPS, listener, play, scene
from tests.support.waiting import until

from kubevip import Backend
from kubevip._plugins.machine import read_machine
from kubevip.testing import make_host
from kubevip_lab._network import sandbox
from kubevip_proxy_http.plugin import HTTP
from kubevip_proxy_nft.plugin import NFT

pytestmark = pytest.mark.netns


@pytest.mark.parametrize(("protocol", "is_checked"), [("udp", False), ("tcp", True)])
def test_only_tcp_backends_are_checked_by_default(protocol, is_checked):
    async def act(scene, proxy):
        reports = []
        async with proxy.serve(listener(protocol, 4, scene.backend("a")), reports.append):
            await until(lambda: [it.is_checked for report in reports[-1:] for it in report.backends], [is_checked])

    play(act)


def test_loop_through_the_kernel_is_found(tmp_path):
    async def main(made):
        host = evolve(make_host(tmp_path), machine=read_machine)
        own = Backend(address=str(made.node.address), port=8480)
        blog = Backend(address=str(VIPS[4]), port=PORT)
        options = read(routes=[{"host": "blog.test", "backends": [str(blog)]}])
        sites = listener("http", None, made.backend("a"), blog, options=options)
        sites = evolve(sites, name="sites", address=ip_address(own.address), port=own.port)
        behind, in_front = [], []
        async with (
            HTTP.open(HTTP.config(), host) as http,
            NFT.open(NFT.config(), host) as kernel,
            http.serve(sites, behind.append),
            kernel.serve(listener("tcp", 4, own), in_front.append),
        ):
            await until(lambda: [it.is_up for it in behind[-1].backends], [True, False])
            await until(lambda: [it.is_up for it in in_front[-1].backends], [True])

    def body():
        with scene() as made:
            anyio.run(main, made)

    sandbox.call(body)
