"""Opens each proxy that has worker processes, with one listener on loopback."""

import time
from contextlib import ExitStack, asynccontextmanager, closing
from importlib.util import find_spec
from ipaddress import ip_address

import pytest
from anyio import to_thread
from tests.support.proxies.traffic import Connection, backend

from kubevip import Backend, BackendCheck, Listener
from kubevip.testing import free_port, make_host
from kubevip_dataplane.options import Certificate, FrontTls
from kubevip_proxy_envoy.plugin import ENVOY
from kubevip_proxy_http._config import FrontTls as HttpTls
from kubevip_proxy_http.plugin import HTTP
from kubevip_proxy_tcp.plugin import TCP

_needs_envoy = pytest.mark.skipif(find_spec("envoy") is None, reason="there is no Envoy for this machine")
_OWN, _ENVOY = [pytest.param(it, id=it.name) for it in (TCP, HTTP)], pytest.param(ENVOY, id="envoy", marks=_needs_envoy)
every_proxy = pytest.mark.parametrize("provider", [*_OWN, _ENVOY])
every_http_proxy = pytest.mark.parametrize("provider", [pytest.param(HTTP, id="http"), _ENVOY])

#: Each backend is asked once, so a result that is forgotten cannot come back unnoticed.
ONCE = BackendCheck(type="http", path="/primary", interval=3600, timeout=20)


class Rig:
    """Backends that answer with their name, and one listener of a proxy."""

    def __init__(self, provider, proxy, stack):
        self.provider, self.proxy, self._stack = provider, proxy, stack
        self.port, self.reports, self.checks, self.heads = free_port(), [], [], []

    def backend(self, name, *, passes=("/primary",), context=None, host="127.0.0.1", port=0):
        def answer(head):
            if (path := head.split()[1].decode()).startswith("/shop"):
                self.heads.append(head.lower())
                return 200, name.encode()
            time.sleep(0.3 if path in passes else 0.4)  # noqa: TID251 -- clients come while the check is under way
            self.checks.append(name)
            return 200 if path in passes else 503, b""

        port = self._stack.enter_context(backend(port, context, host=host, answer=answer))
        return Backend(address=host, port=port, url=context and f"https://{host}:{port}")

    def listener(self, *backends, check=None, **options):
        return Listener(
            name="shop",
            protocol=self.provider.protocols[0],
            address=ip_address("127.0.0.1"),
            port=self.port,
            backends=backends,
            health_check=check,
            drain_seconds=0.0,
            options=self.provider.options(**options),
        )

    def tls(self, file):
        return (HttpTls if self.provider is HTTP else FrontTls)(certificates=(Certificate(cert_file=file),))

    def serve(self, *backends, **more):
        return self.proxy.serve(self.listener(*backends, **more), self.reports.append)

    async def connect(self, context=None):
        connection = await to_thread.run_sync(Connection, ("127.0.0.1", self.port), context)
        return self._stack.enter_context(closing(connection))

    async def who(self, times=6, context=None):
        """Return the bodies that new clients get."""
        return {(await ask(await self.connect(context)))[1].decode() for _ in range(times)}

    @property
    def problem(self):
        return self.reports[-1].problem + self.reports[-1].warning if self.reports else ""


async def ask(connection, path="/shop"):
    return await to_thread.run_sync(connection.ask, path)


@asynccontextmanager
async def open_rig(provider, directory, host=None):
    with ExitStack() as stack:
        async with provider.open(provider.config(), host or make_host(directory)) as proxy:
            yield Rig(provider, proxy, stack)
