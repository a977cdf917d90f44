"""A web site behind Envoy, with a directory of automatic certificates."""

import socket
import ssl
from contextlib import asynccontextmanager
from ipaddress import ip_address

import anyio
import httpx
from aiohttp import web
from tests.support.certificates import Authority

from kubevip import Backend, Listener
from kubevip.testing import free_port, make_host
from kubevip_proxy_envoy._config import EnvoyConfig
from kubevip_proxy_envoy.plugin import ENVOY

TEXT = b"Welcome to the shop. " * 200


class Site:
    def __init__(self, directory):
        self.host = make_host(directory)
        self.authority = Authority(directory, has_key_usage=True)
        self.port = free_port()
        self.reports = []
        self.streams = 0
        self.may_finish = anyio.Event()
        self._file = directory / "page.html"
        self._file.write_bytes(TEXT)

    def file_of(self, name):
        return self.host.state_dir / "automatic-certificates" / f"{name.replace('*', '_')}.pem"

    def issue(self, name):
        """Store a new automatic certificate, as the agent does. Return it in DER."""
        file = self.file_of(name)
        file.parent.mkdir(exist_ok=True)
        self.authority.issue(name).rename(file)
        return read_der(file)

    async def shake_hands(self, name):
        """Return the certificate that a client gets, in DER; None if the port is open but the handshake fails."""
        context = self.authority.client()
        context.check_hostname = False

        def shake():
            with socket.create_connection(("127.0.0.1", self.port), timeout=30) as connection:
                try:
                    with context.wrap_socket(connection, server_hostname=name) as stream:
                        return stream.getpeercert(binary_form=True)
                except ssl.SSLError, ConnectionError:
                    return None

        return await anyio.to_thread.run_sync(shake)

    def client(self):
        """Return a client for HTTP/2, which accepts the certificate of any name."""
        context = self.authority.client()
        context.check_hostname = False
        return httpx.AsyncClient(base_url=f"https://127.0.0.1:{self.port}", verify=context, http2=True, timeout=30)

    @asynccontextmanager
    async def serve(self, options):
        app = web.Application()
        app.router.add_get("/", self._send_text)
        app.router.add_get("/file", self._send_file)
        app.router.add_get("/stream", self._stream)
        app.router.add_get("/echo", self._echo)
        runner = web.AppRunner(app)
        await runner.setup()
        backend = Backend(address="127.0.0.1", port=free_port())
        await web.TCPSite(runner, backend.address, backend.port).start()
        address = ip_address("127.0.0.1")
        listener = Listener(
            name="x", protocol="http", address=address, port=self.port, backends=(backend,), options=options
        )
        try:
            async with ENVOY.open(EnvoyConfig(), self.host) as proxy, proxy.serve(listener, self.reports.append):
                yield
        finally:
            self.may_finish.set()
            await runner.cleanup()

    async def _send_text(self, request):
        """Answer with the headers that the query lists."""
        return web.Response(body=TEXT, headers={"Content-Type": "text/html; charset=utf-8", **request.query})

    async def _send_file(self, request):
        return web.FileResponse(self._file)

    async def _stream(self, request):
        response = web.StreamResponse(headers=request.query)
        await response.prepare(request)
        await response.write(b"first\n")
        self.streams += 1
        await self.may_finish.wait()
        await response.write(b"last\n")
        return response

    async def _echo(self, request):
        stream = web.WebSocketResponse()
        await stream.prepare(request)
        async for message in stream:
            await stream.send_str(message.data)
        return stream


def read_der(file):
    return ssl.PEM_cert_to_DER_cert(file.read_text().partition("-----BEGIN PRIVATE")[0])
