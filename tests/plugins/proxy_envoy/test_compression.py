"""The key `compression`, and the errors that lead from the keys of one proxy to the other proxy."""

import gzip

import aiohttp
import anyio
import httpx
import pytest
from tests.plugins.proxy_envoy.site import TEXT, Site

from kubevip_daemon._cli.main import main
from kubevip_proxy_envoy._config import EnvoyOptions

pytest.importorskip("envoy", reason="there is no Envoy for this machine")

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]  # aiohttp runs on nothing else

OPTIONS = EnvoyOptions(compression=True)
OF_BROWSER = "gzip, deflate, br, zstd"


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


async def get(site, path="/", accept="gzip", headers=None, **query):
    """Return the response, and its body as it was sent."""
    headers = {"Accept-Encoding": accept, **(headers or {})}
    url = f"http://127.0.0.1:{site.port}{path}"
    async with httpx.AsyncClient(timeout=30) as client, client.stream("GET", url, headers=headers, params=query) as it:
        return it, b"".join([part async for part in it.aiter_raw()])


@pytest.mark.process
async def test_envoy_compresses_nothing_by_default(site):
    async with site.serve(EnvoyOptions()):
        assert (await get(site))[1] == TEXT


@pytest.mark.process
async def test_envoy_compresses_only_text_that_may_change(site):
    async with site.serve(OPTIONS):
        response, body = await get(site)
        assert gzip.decompress(body) == TEXT
        assert response.headers["Vary"] == "Accept-Encoding"
        response, body = await get(site, accept=OF_BROWSER)
        assert response.headers["Content-Encoding"] == "br"
        assert len(body) < len(TEXT) / 10

        assert gzip.decompress((await get(site, **{"Content-Type": "Text/HTML; charset=utf-8"}))[1]) == TEXT

        assert (await get(site, accept="identity"))[1] == TEXT
        for kind in ("image/png", "application/zip", "application/grpc", "application/grpc-web", "text/event-stream"):
            assert (await get(site, **{"Content-Type": kind}))[1] == TEXT, kind
        assert (await get(site, **{"Cache-Control": "no-transform"}))[1] == TEXT
        response, body = await get(site, accept=OF_BROWSER, **{"Content-Encoding": "gzip"})
        assert (response.headers["Content-Encoding"], body) == ("gzip", TEXT)


@pytest.mark.process
async def test_ranges_and_etags_work_with_compression(site):
    async with site.serve(OPTIONS):
        strong = (await get(site, "/file", accept="identity"))[0].headers["ETag"]
        response, body = await get(site, "/file")
        assert (response.headers["ETag"], gzip.decompress(body)) == (f"W/{strong}", TEXT)
        response, _ = await get(site, "/file", headers={"If-None-Match": f"W/{strong}"})
        assert response.status_code == 304
        response, body = await get(site, "/file", headers={"Range": "bytes=100-2099"})
        assert (response.status_code, response.headers["ETag"], body) == (206, strong, TEXT[100:2100])


@pytest.mark.process
async def test_compression_holds_back_no_part_of_a_stream(site):
    url = f"http://127.0.0.1:{site.port}"
    async with site.serve(OPTIONS), aiohttp.ClientSession(url, headers={"Accept-Encoding": "gzip"}) as session:
        with anyio.fail_after(30):
            for kind, encoding in (("application/json", "gzip"), ("text/event-stream", None)):
                async with session.get("/stream", params={"Content-Type": kind}) as response:
                    assert response.headers.get("Content-Encoding") == encoding
                    assert await response.content.readline() == b"first\n"

            brotli = {"headers": {"Accept-Encoding": "br"}, "auto_decompress": False}
            async with session.get("/stream", params={"Content-Type": "application/json"}, **brotli) as response:
                assert response.headers["Content-Encoding"] == "br"
                await response.content.readuntil(b"first\n")  # Brotli stores so short a text as it is

            async with session.ws_connect("/echo") as websocket:
                await websocket.send_str("hello")
                assert await websocket.receive_str() == "hello"


@pytest.mark.parametrize(("proxy", "key"), [("envoy", "routes"), ("http", "http2"), ("http", "compression")])
def test_key_of_the_other_proxy_leads_to_the_guide(tmp_path, capsys, proxy, key):
    file = tmp_path / "config.yaml"
    file.write_text(
        "apiVersion: kubevip/v1\n"
        "loadBalancers:\n"
        f"- {{name: x, type: http, proxy: {proxy}, port: 80, bindTo: all, {proxy}: {{{key}: true}},\n"
        "   backends: [{address: 192.0.2.1, port: 80}]}\n"
    )
    assert main(["check", str(file)]) != 0
    (line,) = [it for it in "".join(capsys.readouterr()).splitlines() if f"{proxy}.{key}: " in it]
    assert '"Serve HTTP/2"' in line
