"""Every proxy of the repository keeps the duties of `kubevip.abc.Proxy`, with real sockets, on both event loops."""

from __future__ import annotations

from pathlib import Path

import anyio
import pytest
from tests.conformance.proxy_rigs import RIGS, Rig, _open

from kubevip.testing import check_proxy
from kubevip_lab._network import sandbox
from kubevip_lab._network.network import SUBNET, open_network
from kubevip_proxy_nft._config import NftConfig
from kubevip_proxy_nft.plugin import NFT

pytestmark = pytest.mark.anyio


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
