"""What a backend learns about its client, and about the proxy, is the same with `http` and `envoy`."""

from ipaddress import ip_network

import pytest
from tests.support.proxies.every_proxy import every_http_proxy, open_rig
from tests.support.proxies.http_routes import get

pytestmark = [pytest.mark.on_asyncio, pytest.mark.process, pytest.mark.anyio]

CLAIMS = ["x-real-ip", "x_real-ip", "x-forwarded-ssl", "x-forwarded-scheme", "x-forwarded-protocol", "front-end-https"]
OTHERS = ["x-client-ip", "x-forwarded-prefix"]


@every_http_proxy
@pytest.mark.parametrize(("trusted", "expected"), [("10.0.0.0/8", OTHERS), ("127.0.0.1/32", CLAIMS + OTHERS)])
async def test_backend_gets_only_a_trusted_proxys_claims(provider, trusted, expected, tmp_path):
    async with open_rig(provider, tmp_path) as rig:
        async with rig.serve(rig.backend("shop"), trusted_proxies=(ip_network(trusted),)):
            await get(rig, **dict.fromkeys(CLAIMS + OTHERS, "claim"))
    lines = rig.heads[-1].decode().splitlines()
    assert {it.removesuffix(": claim") for it in lines if it.endswith("claim")} == set(expected)
