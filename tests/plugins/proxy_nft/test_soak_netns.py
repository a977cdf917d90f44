"""The soak of `tests/libs/dataplane/test_soak.py` for the kernel, with listeners that come and go as well."""

from __future__ import annotations

import os
from contextlib import suppress
from random import Random

import anyio
import pytest
from attrs import evolve
from tests.support.proxies.bench import reset
from tests.support.proxies.nft_hosts import Scene, ask, ignore, listener, play, run, say_soon
from tests.support.proxies.soak import SECONDS, kill, size

from kubevip import BackendCheck, Duration
from kubevip.abc import Proxy
from kubevip_proxy_nft._config import NftOptions

pytestmark = [pytest.mark.netns, pytest.mark.timeout(SECONDS + 60)]

CHECK = BackendCheck(type="tcp", interval=Duration(0.1), timeout=Duration(0.1), rise=1, fall=1)


async def serve_a_while(scene: Scene, proxy: Proxy, rng: Random) -> None:
    """Run a listener whose backends change and flap, and whose clients leave with a reset."""
    protocol, version = rng.choice(("tcp", "udp")), rng.choice((4, 6))
    backends = [scene.backend(name, version) for name in "ab"]
    options = NftOptions(balance="roundRobin")
    served = listener(protocol, version, *backends, options=options, health_check=CHECK, drain_seconds=0.05)
    async with proxy.serve(served, ignore) as serving:
        if "a" in scene.servers:
            scene.stop("a")
        else:
            scene.start("a")
        for _ in range(10):
            serving.set_backends([evolve(it, weight=rng.randrange(4)) for it in backends if rng.random() < 0.8])
            await anyio.sleep(0.02)
            with suppress(OSError), scene.connect(protocol, version) as client:
                say_soon(client)
                reset(client)


def test_kernel_leaks_nothing_under_chaos() -> None:

    async def act(scene: Scene, proxy: Proxy) -> str:
        rng, empty = Random(1), run("nft", "list", "ruleset")
        await serve_a_while(scene, proxy, rng)
        files, megabytes = size(os.getpid())
        with anyio.move_on_after(SECONDS):
            async with anyio.create_task_group() as tg:
                tg.start_soon(kill, proxy, Random(2))
                while True:
                    await serve_a_while(scene, proxy, rng)
        files_after, megabytes_after = size(os.getpid())
        assert files_after <= files + 16, "the backends are in this process, too"
        assert megabytes_after <= megabytes + 8
        assert run("nft", "list", "ruleset") == empty
        async with proxy.serve(listener("udp", 4, scene.backend("b")), ignore):
            return ask(scene, "udp", 4)[0]

    assert play(act) == "b"
