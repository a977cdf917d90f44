"""A health check judges a backend's certificate as the proxy does for requests; with real workers and a real Envoy."""

import ssl
import threading  # noqa: TID251 -- a server that blocks
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from tests.support.certificates import Authority, make_certificate
from tests.support.waiting import until

from kubevip import Backend, BackendCheck, Listener
from kubevip.testing import free_port, make_host
from kubevip_dataplane.options import BackendTls
from kubevip_proxy_envoy.plugin import ENVOY
from kubevip_proxy_http.plugin import HTTP

pytestmark = [pytest.mark.anyio, pytest.mark.process, pytest.mark.on_asyncio]  # the code under test runs in the workers


class Page(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def backends(tmp_path):
    """Three servers. The CA has signed the first, the second for another name, and the third not at all."""
    authority = Authority(tmp_path)
    authority.issue_files("good", "127.0.0.1")
    authority.issue_files("misnamed", "shop.test")
    make_certificate("unsigned", "127.0.0.1").write(tmp_path / "unsigned.crt", tmp_path / "unsigned.key")
    servers = []
    for name in ("good", "misnamed", "unsigned"):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(tmp_path / f"{name}.crt", tmp_path / f"{name}.key")
        server = ThreadingHTTPServer(("127.0.0.1", 0), Page)
        server.handle_error = lambda *_: None
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        servers.append(server)
    yield tuple(Backend(address="127.0.0.1", port=it.server_port, url="https://127.0.0.1") for it in servers)
    for server in servers:
        server.shutdown()
        server.server_close()


@pytest.mark.parametrize("provider", [HTTP, ENVOY], ids=["http", "envoy"])
@pytest.mark.parametrize(
    ("check", "has_ca", "expected"),
    [
        (BackendCheck(type="http"), True, [True, False, False]),
        (BackendCheck(type="https", host="shop.test"), True, [True, False, False]),
        (BackendCheck(type="tls"), False, [False, False, False]),
    ],
    ids=["http", "host", "system"],
)
async def test_check_refuses_what_the_traffic_refuses(tmp_path, backends, provider, check, has_ca, expected):
    options = provider.options(backend_tls=BackendTls(ca_file=tmp_path / "ca.crt" if has_ca else None))
    listener = Listener(
        name="x",
        protocol="http",
        address=None,
        port=free_port(),
        backends=backends,
        health_check=check,
        options=options,
    )
    reports = []
    async with provider.open(provider.config(), make_host(tmp_path)) as proxy, proxy.serve(listener, reports.append):
        await until(lambda: reports and [it.is_up for it in reports[-1].backends], expected)
