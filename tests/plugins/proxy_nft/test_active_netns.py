"""Clients are on one backend at a time, through the kernel and through a worker."""

import pytest
from attrs import evolve
from tests.support.proxies.nft_hosts import ask, listener, open_proxy, play, say, who
from tests.support.waiting import until

from kubevip import BackendCheck
from kubevip_proxy_nft.plugin import NFT
from kubevip_proxy_tcp.plugin import TCP

pytestmark = pytest.mark.netns

CHECK = BackendCheck(type="tcp", interval=0.1, timeout=5, rise=1, fall=1)


@pytest.mark.parametrize("provider", [NFT, TCP], ids=["nft", "tcp"])
@pytest.mark.parametrize(("key", "finally_on"), [("single_backend", "b"), ("close_backup_connections", "a")])
def test_old_and_new_clients_share_one_backend(provider, key, finally_on):
    async def act(scene, kernel):
        backends = (scene.backend("a"), evolve(scene.backend("b"), is_backup=key != "single_backend"))
        bound = listener("tcp", 4, *backends, options=provider.options(**{key: True}), health_check=CHECK)
        reports = []

        async def reaches(name):
            await until(lambda: who([ask(scene, "tcp", 4) for _ in range(6)]), {name: 6}, ignoring=OSError)

        async with open_proxy(provider, kernel) as proxy, proxy.serve(bound, reports.append):
            await until(lambda: reports)
            await reaches("a")
            first = scene.connect("tcp", 4)
            assert say(first)[0] == "a"
            scene.stop("a")  # its open connections go on
            await until(lambda: reports[-1].backends[0].is_up, False)
            await reaches("b")
            if key == "single_backend":
                await until(lambda: say(first), "reset")
            second = scene.connect("tcp", 4)
            assert say(second)[0] == "b"
            scene.start("a")
            await until(lambda: reports[-1].backends[0].is_up)
            await reaches(finally_on)
            await until(lambda: say(second)[0], "b" if finally_on == "b" else "r")

    play(act)
