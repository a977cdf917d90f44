"""Backends see the chosen source address, in the traffic and in the checks; through the kernel and through a worker."""

from ipaddress import ip_address

import pytest
from anyio import to_thread
from attrs import evolve
from tests.support.networks.ipv6 import wait_for_local_routes
from tests.support.proxies.nft_hosts import VIPS, listener, open_proxy, play, run
from tests.support.waiting import until

from kubevip import BackendCheck
from kubevip_proxy_nft.plugin import NFT
from kubevip_proxy_tcp.plugin import TCP

pytestmark = pytest.mark.netns


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize(
    ("provider", "protocol"), [(NFT, "tcp"), (NFT, "udp"), (TCP, "tcp")], ids=["nft", "udp", "tcp"]
)
def test_backend_sees_the_virtual_ip_after_a_failover(provider, protocol, version):
    vip = VIPS[version]
    address = (f"{vip}/{vip.max_prefixlen}", "dev", "e0")
    check = BackendCheck(type=protocol, send="?", expect=str(vip), interval=0.1, timeout=5, fall=1)

    async def act(scene, kernel):
        options = provider.options(source_address=vip)
        bound = listener(protocol, version, scene.backend("a", version), options=options, health_check=check)
        reports, answers = [], []
        async with open_proxy(provider, kernel) as proxy:
            run("ip", "address", "del", *address)
            async with proxy.stand_by(evolve(bound, tenure=None), reports.append) as standby:
                for _ in range(2):
                    standby.listen(bound.tenure)
                    run("ip", "address", "add", *address, *["nodad", "preferred_lft", "0"] * (version == 6))
                    wait_for_local_routes()
                    standby.relay()
                    answers.append(await until(lambda: to_thread.run_sync(ask_soon, scene), ignoring=TimeoutError))
                    await standby.close()
                    run("ip", "address", "del", *address)
        return answers, [row.reason for report in reports for row in report.backends if not row.is_up]

    def ask_soon(scene):
        with scene.connect(protocol, version) as client:
            client.settimeout(0.5)
            client.send(b"?")
            return client.recv(99).decode().replace("::ffff:", "")

    assert play(act) == [[f"a {vip}"] * 2, []]


def test_backend_is_down_for_a_source_that_the_node_lacks():
    async def act(scene, kernel):
        options = TCP.options(source_address=ip_address("198.51.100.1"))
        reports = []
        async with open_proxy(TCP, kernel) as proxy:
            async with proxy.serve(listener("tcp", 4, scene.backend("a"), options=options), reports.append):
                with scene.connect("tcp", 4):
                    return await until(lambda: reports[-1].backends[0].reason)

    assert "cannot use the sourceAddress 198.51.100.1" in play(act)
