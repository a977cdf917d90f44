"""What a backend learns about its client, and about the proxy, is the same with `http` and `envoy`."""

import ssl
from ipaddress import ip_network

import pytest
from tests.support.certificates import Authority
from tests.support.proxies.every_proxy import every_http_proxy, open_rig
from tests.support.proxies.http_routes import get

from kubevip_dataplane.options import BackendTls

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


@every_http_proxy
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
async def test_each_connection_presents_the_certificate(provider, version, tmp_path):
    authority = Authority(tmp_path, has_key_usage=True)
    context = authority.server("backend.example")
    context.maximum_version = version
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(authority.file)
    tls = BackendTls(verify=False, cert_file=authority.issue("proxy.example"))
    async with open_rig(provider, tmp_path) as rig:
        async with rig.serve(rig.backend("shop", context=context), backend_tls=tls, reuse_connections=False):
            assert await rig.who(4) == {"shop"}
    sessions = context.session_stats()
    assert sessions["accept_good"] >= 4
    assert sessions["hits"] == 0  # a resumed handshake carries no certificate
