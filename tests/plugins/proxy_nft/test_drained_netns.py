"""A UDP flow never ends by itself while its client sends, so the proxy has to take it from a drained backend."""

import pytest
from anyio import sleep
from attrs import evolve
from tests.support.proxies.nft_hosts import ignore, listener, play, say, say_soon, until_used
from tests.support.waiting import until

from kubevip import BackendCheck, Duration
from kubevip_proxy_nft._config import NftOptions

pytestmark = [pytest.mark.netns, pytest.mark.parametrize("is_direct", [False, True])]


def backends_of(scene, is_direct):
    return [scene.return_directly(name) if is_direct else scene.backend(name) for name in "ab"]


def ask_soon(scene):
    with scene.connect("udp", 4) as client:
        return say_soon(client)[:1]


def test_only_udp_leaves_a_drained_backend_after_the_drain(is_direct):
    async def act(scene, proxy):
        a, b = backends_of(scene, is_direct)
        keys = {"options": NftOptions(direct=is_direct), "drain_seconds": 0.1}
        async with (
            proxy.serve(listener("tcp", 4, a, **keys), ignore) as tcp,
            proxy.serve(listener("udp", 4, a, **keys), ignore) as udp,
        ):
            for protocol in ("tcp", "udp"):
                await until_used(scene, protocol, 4, "a")
            with scene.connect("tcp", 4) as connection, scene.connect("udp", 4) as flow:
                first = say(flow)[0]
                for serving in (tcp, udp):
                    serving.set_backends([evolve(a, weight=0), b])
                await until(lambda: say_soon(flow)[:1], "b")
                return [first, say(connection)[0]]

    assert play(act) == ["a", "a"]


def test_udp_stays_while_no_other_backend_is_up(is_direct):
    async def act(scene, proxy):
        a, b = backends_of(scene, is_direct)
        keys = {"options": NftOptions(direct=is_direct), "drain_seconds": 0}
        async with proxy.serve(listener("udp", 4, a, **keys), ignore) as serving:
            await until(lambda: ask_soon(scene), "a")
            with scene.connect("udp", 4) as flow:
                assert say(flow) == say(flow)
                serving.set_backends([evolve(a, weight=0)])
                await sleep(0.5)  # nothing shows that the flow was spared
                alone = say(flow)[0]
                serving.set_backends([evolve(a, weight=0), b])
                await until(lambda: say_soon(flow)[:1], "b")
                return alone

    assert play(act) == "a"


def test_udp_leaves_a_draining_backend_that_stops(is_direct):
    async def act(scene, proxy):
        a, b = backends_of(scene, is_direct)
        check = BackendCheck(type="tcp", port=9000, interval=Duration(0.1), timeout=Duration(600))
        keys = {"options": NftOptions(direct=is_direct), "drain_seconds": 600, "health_check": check}
        async with proxy.serve(listener("udp", 4, a, **keys), ignore) as serving:
            await until(lambda: ask_soon(scene), "a")
            with scene.connect("udp", 4) as flow:
                assert say(flow) == say(flow)  # a flow of one datagram is soon forgotten
                serving.set_backends([evolve(a, weight=0), b])
                await until(lambda: ask_soon(scene), "b")
                while_draining = say(flow)[0]
                scene.stop("a")
                await until(lambda: say_soon(flow)[:1], "b")
                return while_draining

    assert play(act) == "a"
