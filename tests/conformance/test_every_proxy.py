"""Every proxy of the repository keeps the duties of `kubevip.abc.Proxy`, with real sockets, on both event loops."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from importlib.util import find_spec
from pathlib import Path

import anyio
import pytest
from attrs import frozen

from kubevip.abc import Proxy, ProxyProvider
from kubevip.testing import check_proxy, make_host
from kubevip_lab._network import sandbox
from kubevip_lab._network.network import SUBNET, open_network
from kubevip_proxy_envoy._config import EnvoyConfig
from kubevip_proxy_envoy.plugin import ENVOY
from kubevip_proxy_http._config import HttpConfig
from kubevip_proxy_http.plugin import HTTP
from kubevip_proxy_nft._config import NftConfig
from kubevip_proxy_nft.plugin import NFT
from kubevip_proxy_tcp._config import TcpConfig
from kubevip_proxy_tcp.plugin import TCP

pytestmark = pytest.mark.anyio


@frozen(kw_only=True)
class Rig:
    """A proxy and a protocol that it serves."""

    name: str
    protocol: str
    open: Callable[[Path], AbstractAsyncContextManager[Proxy]]


def _open(provider: ProxyProvider, config: object, state_dir: Path) -> AbstractAsyncContextManager[Proxy]:
    return provider.open(config, make_host(state_dir))


RIGS = [
    Rig(
        name=f"{provider.name}-{workers}",
        protocol=provider.name,
        open=partial(_open, provider, config(workers=workers)),
    )
    for provider, config in ((TCP, TcpConfig), (HTTP, HttpConfig))
    for workers in (1, 2)
]
if find_spec("envoy") is not None:  # there is one for x86_64 and aarch64
    RIGS.append(Rig(name="envoy", protocol="http", open=partial(_open, ENVOY, EnvoyConfig())))


@pytest.fixture(params=RIGS, ids=lambda rig: rig.name)
def rig(request: pytest.FixtureRequest) -> Rig:
    found: Rig = request.param
    return found


@pytest.mark.netns
def test_kernel_keeps_the_duties_of_a_proxy(tmp_path: Path) -> None:
    """In a network of its own: the packet filter of the machine is not touched."""

    async def check() -> None:
        host = "10.77.0.11"
        await check_proxy(lambda: _open(NFT, NftConfig(), tmp_path), obey_within_seconds=10.0, backend_host=host)

    def body() -> None:
        with open_network() as network, network.add_host("n1", SUBNET[11]).entered():
            anyio.run(check)

    sandbox.call(body)


@pytest.mark.process
async def test_proxy_keeps_its_duties(rig: Rig, tmp_path: Path) -> None:
    await check_proxy(lambda: rig.open(tmp_path), protocol=rig.protocol, obey_within_seconds=10.0)
